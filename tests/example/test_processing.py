from __future__ import annotations

import hashlib
import io
import json
import struct
import threading
import zlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from PIL import Image

from example_project.uploads import processing
from example_project.uploads.processing import Findings

Write = Callable[[bytes], Path]


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch):
    monkeypatch.setattr(processing, "PART_BYTES", processing.CHUNK_BYTES)


def examine(path, thumbnails):
    """Do what the job does."""
    findings, cursor = processing.examine(path, thumbnails), None
    while findings.content_type == processing.UNKNOWN:
        part, cursor = processing.count_text(path, json.loads(json.dumps(cursor)))
        if cursor is None:
            return replace(findings, **part.results)
    return findings


@pytest.fixture
def write(tmp_path):
    def write(content: bytes) -> Path:
        path = tmp_path / "file"
        path.write_bytes(content)
        return path

    return write


@pytest.fixture
def thumbnails(tmp_path):
    return {size: str(tmp_path / "small" / f"{size}.png") for size in processing.THUMBNAIL_SIZES}


def picture(image_format: str, size: tuple[int, int] = (640, 320), mode: str = "RGB") -> bytes:
    content = io.BytesIO()
    Image.new(mode, size).save(content, format=image_format)
    return content.getvalue()


def png_claiming(width: int, height: int) -> bytes:
    """Return a PNG whose header promises more pixels than anyone should decode."""

    def chunk(kind: bytes, data: bytes) -> bytes:
        return (
            struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))
        )

    header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
    data = chunk(b"IDAT", zlib.compress(b"\0" * 1000))
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + data + chunk(b"IEND", b"")


@pytest.mark.parametrize(
    ("text", "lines", "words", "encoding"),
    [
        ("one", 1, 1, "utf-8"),
        ("one two\nthree\n", 2, 3, "utf-8-sig"),
        ("one two\r\nthree", 2, 3, "utf-16"),
        ("\n\n", 2, 0, "utf-8"),
        ("  spaces   everywhere  ", 1, 2, "utf-8-sig"),
        ("žluťoučký kůň\n日本語", 2, 3, "utf-16"),
        ("😀 emoji\n", 1, 2, "utf-8"),
        ("name;price\r\nMüller;5 €\r\n", 2, 3, "cp1252"),
        ("one\rtwo\r\rfour\r", 4, 3, "utf-8"),
    ],
)
def test_text_is_counted(write, text, lines, words, encoding):
    content = text.encode(encoding)

    findings = examine(write(content), {})

    assert findings == Findings(
        sha256=hashlib.sha256(content).hexdigest(),
        content_type="text/plain",
        lines=lines,
        words=words,
    )


@pytest.mark.parametrize("shift", range(6))
def test_words_and_characters_cut_by_a_chunks_edge_count_once(write, shift):
    text = "x" * (processing.CHUNK_BYTES - 3 - shift) + " žž žž\nend"

    findings = examine(write(text.encode()), {})

    assert (findings.lines, findings.words) == (2, len(text.split()))


@pytest.mark.parametrize("end", ["\r\nCafé", "é \ntwo"])
def test_windows_text_is_counted_across_a_chunks_edge(write, end):
    text = "x" * (processing.CHUNK_BYTES - 2) + " " + end

    findings = examine(write(text.encode("cp1252")), {})

    assert (findings.lines, findings.words) == (2, len(text.split()))


def test_an_empty_file_has_its_own_type(write):
    findings = examine(write(b""), {})

    assert findings.content_type == "application/x-empty"
    assert findings.sha256 == hashlib.sha256(b"").hexdigest()


@pytest.mark.parametrize(
    ("content", "content_type"),
    [
        (b"%PDF-1.7\n%\xe2", "application/pdf"),
        (b"PK\x03\x04rest", "application/zip"),
        (b"\x1f\x8b\x08\x00", "application/gzip"),
        (b"RIFF\x00\x00\x00\x00WAVEfmt ", "audio/wav"),
        (b"\x00\x00\x00\x20ftypisom", "video/mp4"),
        (b"\xff\xfe\x00", "application/octet-stream"),
        (b"abc\x00def", "application/octet-stream"),
        (b"\x01\x02", "application/octet-stream"),
        (b"caf\xe9 \x81", "application/octet-stream"),
        ("né".encode("utf-8-sig")[:-1], "application/octet-stream"),
    ],
)
def test_the_type_is_detected_from_the_content(write, content, content_type):
    findings = examine(write(content), {})

    assert replace(findings, problem="") == Findings(
        sha256=hashlib.sha256(content).hexdigest(), content_type=content_type
    )


@pytest.mark.extended
@pytest.mark.parametrize(
    ("image_format", "content_type"),
    [
        ("PNG", "image/png"),
        ("JPEG", "image/jpeg"),
        ("GIF", "image/gif"),
        ("BMP", "image/bmp"),
        ("TIFF", "image/tiff"),
    ],
)
def test_an_image_gets_dimensions_and_thumbnails(write, thumbnails, image_format, content_type):
    findings = examine(write(picture(image_format)), thumbnails)

    assert findings.content_type == content_type
    assert (findings.width, findings.height) == (640, 320)
    assert findings.has_thumbnails
    for size, path in thumbnails.items():
        with Image.open(path) as thumbnail:
            assert thumbnail.format == "PNG"
            assert thumbnail.size == (size, size // 2)


@pytest.mark.extended
@pytest.mark.parametrize("mode", ["1", "L", "LA", "P", "RGBA", "I;16"])
def test_every_kind_of_png_can_be_shown(write, thumbnails, mode):
    findings = examine(write(picture("PNG", mode=mode)), thumbnails)

    assert findings.has_thumbnails
    assert not findings.problem


def test_a_turned_photograph_is_measured_and_shown_upright(write, thumbnails):
    content = io.BytesIO()
    exif = Image.Exif()
    exif[0x0112] = 6  # turned by 90 degrees
    Image.new("RGB", (640, 320)).save(content, format="JPEG", exif=exif)

    findings = examine(write(content.getvalue()), thumbnails)

    assert (findings.width, findings.height) == (320, 640)
    with Image.open(thumbnails[96]) as thumbnail:
        assert thumbnail.size == (48, 96)


@pytest.mark.extended
@pytest.mark.filterwarnings("ignore::UserWarning")  # Pillow says what is odd about a TIFF
@pytest.mark.parametrize("image_format", ["PNG", "JPEG", "GIF", "BMP", "TIFF", "WEBP"])
def test_a_damaged_image_is_a_finding_not_an_exception(write, thumbnails, image_format):
    content = picture(image_format)
    for end in range(13, len(content), max(1, len(content) // 15)):
        findings = examine(write(content[:end]), thumbnails)

        assert findings.sha256 == hashlib.sha256(content[:end]).hexdigest()
        assert findings.problem == processing.DAMAGED, end


@pytest.mark.parametrize("pixels", [(7000, 6000), (12_000, 9000), (60_000, 60_000)])
def test_a_decompression_bomb_is_refused_unopened(write, thumbnails, pixels):
    findings = examine(write(png_claiming(*pixels)), thumbnails)

    assert findings.problem == processing.TOO_LARGE
    assert not Path(thumbnails[96]).exists()


def test_a_failing_disk_is_an_exception(write, thumbnails, tmp_path):
    path = write(picture("PNG"))
    (tmp_path / "small").write_text("a file where a folder should be")

    with pytest.raises(OSError, match="small"):
        examine(path, thumbnails)


def test_a_thumbnail_is_never_seen_half_written(write, thumbnails, tmp_path):
    path = write(picture("PNG"))
    examine(path, thumbnails)
    whole = Path(thumbnails[480]).read_bytes()
    runs = [threading.Thread(target=examine, args=(path, thumbnails)) for _ in range(4)]
    for run in runs:
        run.start()
    while any(run.is_alive() for run in runs):
        assert Path(thumbnails[480]).read_bytes() == whole

    left = sorted(path.name for path in (tmp_path / "small").iterdir())
    assert left == ["192.png", "480.png", "96.png"]
