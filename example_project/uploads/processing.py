"""Finding out what is in a file. No Django here: paths in, findings out.

Running twice does no harm: the same bytes give the same findings, and a thumbnail is
replaced in one step.
"""

from __future__ import annotations

import codecs
import contextlib
import hashlib
import io
import os
import re
import secrets
import struct
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path, PurePath
from typing import Any, BinaryIO, NamedTuple

from PIL import Image, ImageOps, ImageSequence

from example_project.uploads import filetypes, integrity
from example_project.uploads.integrity import UnusableFile

CHUNK_BYTES = 64 * 1024
PART_BYTES = 16 * CHUNK_BYTES
MAX_PIXELS = 40_000_000
MAX_FRAMES = 1000
MAX_PIXELS_OF_FRAMES = 10 * MAX_PIXELS
THUMBNAIL_SIZES = (96, 192, 480)
LIST_THUMBNAIL, LIST_THUMBNAIL_2X, LARGE_THUMBNAIL = THUMBNAIL_SIZES
NOT_TEXT = re.compile(r"[\x00-\x06\x0e-\x1a\x1c-\x1f\x7f]")
# What Pillow's decoders let through when the content makes no sense.
BROKEN_IMAGE = (
    ValueError,
    TypeError,
    SyntaxError,
    EOFError,
    LookupError,
    ArithmeticError,
    AttributeError,
    struct.error,
    zlib.error,
)

NO_CONTENT = "This file is empty."
WRONG_CONTENT = "This file is damaged, or it is not a {suffix} file."
DAMAGED = "This image is damaged or in an unsupported format."
TOO_LARGE = f"This image is too large. The limit is {MAX_PIXELS // 1_000_000} megapixels."

EMPTY, UNKNOWN, TEXT = "application/x-empty", "application/octet-stream", "text/plain"
IMAGE_FORMATS = {
    "image/png": "PNG",
    "image/jpeg": "JPEG",
    "image/gif": "GIF",
    "image/webp": "WEBP",
    "image/bmp": "BMP",
    "image/tiff": "TIFF",
}


@dataclass(frozen=True, kw_only=True, slots=True)
class Findings:
    """What a file holds.

    ``problem`` is a sentence for the user if the file is empty, damaged or refused, so that trying
    again would not help. ``is_intact`` is True if the file passed a check for damage.
    """

    sha256: str
    content_type: str
    lines: int | None = None
    words: int | None = None
    width: int | None = None
    height: int | None = None
    has_thumbnails: bool = False
    is_intact: bool = False
    problem: str = ""


class TextCounter:
    """Counts lines and words of text, chunk by chunk. Lines end with LF, CRLF or CR.

    A byte order mark selects UTF-8 or UTF-16. Other text is UTF-8, or else Windows-1252.
    ``is_text`` turns False for good at the first byte that cannot be text.
    """

    def __init__(self, head: bytes) -> None:
        utf16 = head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        encoding = "utf-16" if utf16 else "utf-8-sig"
        self._use(encoding)
        self._may_be_windows = not (utf16 or head.startswith(codecs.BOM_UTF8))
        self._line_ends = io.IncrementalNewlineDecoder(None, translate=True)
        self._newlines = 0
        self._words = 0
        self._last = ""
        self.is_text = True

    def _use(self, encoding: str) -> None:
        self._encoding, self._decoder = encoding, codecs.getincrementaldecoder(encoding)()

    def get_state(self) -> list[Any]:
        """Return what :meth:`set_state` needs to continue, as values that a job can save."""
        pending, flags = self._decoder.getstate()
        decoder = [self._encoding, pending.hex(), flags, self._line_ends.getstate()[1]]
        return [decoder, self._newlines, self._words, self._last]

    def set_state(self, state: list[Any]) -> None:
        (encoding, pending, flags, after_cr), self._newlines, self._words, self._last = state
        self._use(encoding)
        self._decoder.setstate((bytes.fromhex(pending), flags))
        self._line_ends.setstate((b"", after_cr))

    def feed(self, chunk: bytes, *, final: bool = False) -> None:
        if not self.is_text:
            return
        try:
            text = self._line_ends.decode(self._decode(chunk, final), final)
        except UnicodeDecodeError:
            self.is_text = False
            return
        if NOT_TEXT.search(text):
            self.is_text = False
        elif text:
            self._count(text)

    def _decode(self, chunk: bytes, final: bool) -> str:
        pending, _ = self._decoder.getstate()
        try:
            return self._decoder.decode(chunk, final)
        except UnicodeDecodeError:
            if not self._may_be_windows:
                raise
        self._use("cp1252")
        return self._decoder.decode(pending + chunk, final)

    def _count(self, text: str) -> None:
        self._newlines += text.count("\n")
        self._words += len(text.split())
        if self._last and not self._last.isspace() and not text[0].isspace():
            self._words -= 1  # one word, cut in two by the chunk's edge
        self._last = text[-1]

    @property
    def lines(self) -> int:
        unfinished = bool(self._last) and self._last != "\n"
        return self._newlines + unfinished

    @property
    def words(self) -> int:
        return self._words


def examine(
    path: str | os.PathLike[str],
    thumbnails: Mapping[int, str],
    on_read: Callable[[int], object] = lambda done: None,
    name: str = "",
) -> Findings:
    """Read the file at ``path`` and tell what is in it. Only :func:`count_text` recognizes text.

    An image also gets the ``thumbnails``, ``{largest side in pixels: path to write}``.
    ``on_read`` is called after each chunk with the number of bytes read so far.
    ``name`` is the user's name for the file, whose suffix tells what content to expect.
    Raises ``OSError`` when the disk fails, never because of what the file holds.
    """
    digest = hashlib.sha256()
    with open(path, "rb") as file:
        chunk = head = file.read(CHUNK_BYTES)
        done = 0
        while chunk:
            digest.update(chunk)
            done += len(chunk)
            on_read(done)
            chunk = file.read(CHUNK_BYTES)
    sha256 = digest.hexdigest()

    if not head:
        return Findings(sha256=sha256, content_type=EMPTY, problem=NO_CONTENT)
    suffix = PurePath(name).suffix.lower()
    content_type = filetypes.content_type_of(head, suffix) or UNKNOWN
    findings = Findings(sha256=sha256, content_type=content_type)
    if content_type == UNKNOWN and suffix in filetypes.TYPES_BY_SUFFIX:
        return replace(findings, problem=WRONG_CONTENT.format(suffix=suffix))
    try:
        if content_type in IMAGE_FORMATS:
            return _examine_image(path, thumbnails, findings)
        return replace(findings, is_intact=integrity.check(path, content_type))
    except UnusableFile as error:
        return replace(findings, problem=str(error))


class TextPart(NamedTuple):
    """The bytes read so far. The last part of a text also has the fields of its findings."""

    done: int
    results: dict[str, Any]


def count_text(path: str | os.PathLike[str], cursor: Any) -> tuple[TextPart, Any]:
    """Count the next part of a file. The cursor has its offset and the counts so far."""
    with open(path, "rb") as file:
        text = TextCounter(file.read(4))
        offset, state = cursor or (0, text.get_state())
        file.seek(offset)
        part = file.read(PART_BYTES)
    is_last, done = len(part) < PART_BYTES, offset + len(part)
    text.set_state(state)
    text.feed(part, final=is_last)
    if not text.is_text:
        return TextPart(done, {}), None
    if is_last:
        return TextPart(
            done, {"content_type": TEXT, "lines": text.lines, "words": text.words}
        ), None
    return TextPart(done, {}), (done, text.get_state())


def _examine_image(
    path: str | os.PathLike[str], thumbnails: Mapping[int, str], findings: Findings
) -> Findings:
    with open(path, "rb") as file:
        image, is_intact = _decode(file, IMAGE_FORMATS[findings.content_type])
    width, height = image.size
    for size, target in sorted(thumbnails.items(), reverse=True):
        image.thumbnail((size, size), Image.Resampling.LANCZOS)  # each from the one before
        _save_atomically(image, Path(target))
    return replace(
        findings, width=width, height=height, has_thumbnails=bool(thumbnails), is_intact=is_intact
    )


def _decode(file: BinaryIO, image_format: str) -> tuple[Image.Image, bool]:
    """Return the first frame, upright and in a mode for PNG, and whether all frames were read."""
    try:
        Image.open(file, formats=[image_format]).verify()  # Decoding ignores a PNG's checksums.
        opened = Image.open(file, formats=[image_format])
        if opened.width * opened.height > MAX_PIXELS:
            raise UnusableFile(TOO_LARGE)
        image = ImageOps.exif_transpose(opened)
        image = image.convert("RGBA" if image.has_transparency_data else "RGB")
        # A JPEG's other frames are a camera's previews, which editors often list but leave out.
        return image, image_format == "JPEG" or _read_frames(opened)
    except (Image.DecompressionBombError, Image.DecompressionBombWarning) as error:
        raise UnusableFile(TOO_LARGE) from error
    except OSError as error:
        if error.errno is not None:  # the disk's fault, not the image's
            raise
        raise UnusableFile(DAMAGED) from error
    except BROKEN_IMAGE as error:
        raise UnusableFile(DAMAGED) from error


def _read_frames(image: Image.Image) -> bool:
    """Decode each frame or page. Return False if that would take too long."""
    pixels = 0
    for number, frame in enumerate(ImageSequence.Iterator(image)):
        pixels += frame.width * frame.height
        if number == MAX_FRAMES or pixels > MAX_PIXELS_OF_FRAMES:
            return False
        frame.load()
    return True


def _save_atomically(image: Image.Image, target: Path) -> None:
    target.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    draft = target.with_name(f".{target.name}.{secrets.token_hex(8)}")
    try:
        image.save(draft, format="PNG")
        os.replace(draft, target)
    finally:
        with contextlib.suppress(FileNotFoundError):
            draft.unlink()
