"""Detect truncated and damaged files, other than images.

Archives are unpacked, which verifies their checksums. For the other types, only the structure is
checked. Each check returns True if the file passed, and False if there is no way to tell.
"""

from __future__ import annotations

import gzip
import io
import mmap
import os
import re
import struct
import zipfile
import zlib
from collections.abc import Callable
from typing import IO

# These limits keep a decompression bomb from occupying a worker.
MAX_UNPACKED_BYTES = 256 * 1024 * 1024
MAX_MEMBERS = 10_000

INCOMPLETE = "This file is incomplete. Its end is missing."
CORRUPT = "This archive is damaged and cannot be unpacked."


class UnusableFile(Exception):
    """A file is damaged or refused. The message is for the user."""


def check(path: str | os.PathLike[str], content_type: str) -> bool:
    """Return whether the file could be checked. Raise ``UnusableFile`` if it is damaged."""
    with open(path, "rb") as file:
        try:
            if content_type in ARCHIVE_CHECKS:
                return ARCHIVE_CHECKS[content_type](file)
            if content_type in STRUCTURE_CHECKS:
                with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
                    return STRUCTURE_CHECKS[content_type](data)
        except (EOFError, IndexError, struct.error) as error:  # A check read past the end.
            raise UnusableFile(INCOMPLETE) from error
        except (OSError, ValueError, NotImplementedError, zipfile.BadZipFile, zlib.error) as error:
            if getattr(error, "errno", None):  # The disk failed, so the job should be retried.
                raise
            raise UnusableFile(CORRUPT) from error
    return False


def _require_complete(is_complete: bool) -> bool:
    if not is_complete:
        raise UnusableFile(INCOMPLETE)
    return True


def _unpack(stream: IO[bytes] | io.BufferedIOBase) -> bool:
    with stream:
        while stream.read(1024 * 1024):
            if stream.tell() > MAX_UNPACKED_BYTES:
                return False
    return True


def _zip(file: IO[bytes]) -> bool:
    _require_complete(zipfile.is_zipfile(file))  # The list of members is at the end.
    with zipfile.ZipFile(file) as archive:
        members = archive.infolist()
        # After a cut, the last list can be that of another archive inside this one.
        file.seek(0)
        before = file.read(max(0, min((one.header_offset for one in members), default=0)))
        _require_complete(b"PK\x03\x04" not in before)
        if any(one.header_offset < 0 for one in members):
            raise UnusableFile(CORRUPT)
        return (
            len(members) <= MAX_MEMBERS
            and sum(one.file_size for one in members) <= MAX_UNPACKED_BYTES
            and not any(one.flag_bits & 1 for one in members)  # It needs a password.
            and {one.compress_type for one in members} <= {zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED}
            and all(_unpack(archive.open(one)) for one in members)
        )


def _gzip(file: IO[bytes]) -> bool:
    try:
        return _unpack(gzip.open(file))
    except gzip.BadGzipFile as error:
        if str(error).startswith("Not a gzipped file"):  # gunzip ignores bytes after the archive.
            return False
        raise


def _bzip2(file: IO[bytes]) -> bool:
    import bz2  # noqa: PLC0415 - Python can be built without this module

    return _unpack(bz2.open(file))


def _xz(file: IO[bytes]) -> bool:
    import lzma  # noqa: PLC0415 - Python can be built without this module

    unpadded = io.BytesIO(file.read().rstrip(b"\0"))  # The format allows padding, but lzma doesn't.
    try:
        return _unpack(lzma.open(unpadded))
    except lzma.LZMAError as error:
        raise UnusableFile(CORRUPT) from error


def _pdf(data: mmap.mmap) -> bool:
    # Each revision ends with this marker. Padding may follow the last one, but objects may not.
    end = data.rfind(b"%%EOF")
    return _require_complete(end >= 0 and not re.search(rb"\d\s+obj\b|endstream", data[end:]))


def _wav(data: mmap.mmap) -> bool:
    (size,) = struct.unpack_from("<I", data, 4)
    is_placeholder = not 36 < size < 0x7FFF0000  # A stream doesn't know its size in advance.
    return not is_placeholder and _require_complete(size <= len(data))


def _ogg(data: mmap.mmap) -> bool:
    offset, is_last_page = 0, False
    while data[offset : offset + 4] == b"OggS":
        is_last_page, segments = bool(data[offset + 5] & 4), data[offset + 26]
        offset += 27 + segments + sum(data[offset + 27 : offset + 27 + segments])
    return _require_complete(offset <= len(data)) and is_last_page


def _mp4(data: mmap.mmap) -> bool:
    offset, boxes = 0, set()
    while offset + 8 <= len(data):
        size, box = struct.unpack_from(">I4s", data, offset)
        if size == 1:
            (size,) = struct.unpack_from(">Q", data, offset + 8)
        offset += size or len(data) - offset
        if box in (b"moov", b"meta", b"moof", b"mdat"):  # Cameras append other data.
            _require_complete(offset <= len(data))
            boxes.add(box)
    return _require_complete(b"moov" in boxes or b"meta" in boxes) and b"mdat" in boxes


def _webm(data: mmap.mmap) -> bool:
    offset = 0
    for _element in ("header", "segment"):
        width = 9 - data[offset + 4].bit_length()  # An element has a 4-byte id, then its size.
        unknown = (1 << 7 * width) - 1
        size = int.from_bytes(data[offset + 4 : offset + 4 + width]) & unknown
        if size == unknown:  # This is a live recording.
            return False
        offset += 4 + width + size
    return _require_complete(offset <= len(data))


def _7z(data: mmap.mmap) -> bool:
    index_offset, index_size = struct.unpack_from("<QQ", data, 12)
    return _require_complete(32 + index_offset + index_size <= len(data))


def _sqlite(data: mmap.mmap) -> bool:
    page_size, pages = struct.unpack_from(">H10xI", data, 16)
    return _require_complete(pages * (65536 if page_size == 1 else page_size) <= len(data))


ARCHIVE_CHECKS: dict[str, Callable[[IO[bytes]], bool]] = {
    "application/zip": _zip,
    "application/gzip": _gzip,
    "application/x-bzip2": _bzip2,
    "application/x-xz": _xz,
}
STRUCTURE_CHECKS: dict[str, Callable[[mmap.mmap], bool]] = {
    "application/pdf": _pdf,
    "audio/wav": _wav,
    "audio/ogg": _ogg,
    "video/mp4": _mp4,
    "video/webm": _webm,
    "application/x-7z-compressed": _7z,
    "application/vnd.sqlite3": _sqlite,
}
