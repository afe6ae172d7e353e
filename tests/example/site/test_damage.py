"""Only a file that was checked and found intact is shown as done."""

import bz2
import gzip
import io
import lzma
import random
import wave
import zipfile
from pathlib import Path

import pytest
from PIL import Image

from example_project.uploads import integrity, processing
from example_project.uploads.tasks import process_upload
from vtrr_django.testing import run_jobs

NOISE = random.Random(0).randbytes(3000)
INCOMPLETE = ("failed", "This file is incomplete. Its end is missing.")
CORRUPT = ("failed", "This archive is damaged and cannot be unpacked.")
DAMAGED = ("failed", processing.DAMAGED)
UNCHECKED = ("unchecked", "This file was stored, but it could not be checked for damage.")


def sample(name):
    """Return a file that FFmpeg, qpdf, 7-Zip, Info-ZIP or SQLite saved."""
    return (Path(__file__).with_name("samples") / name).read_bytes()


def picture(image_format, frames=1):
    first, *rest = (Image.frombytes("L", (40, 40), NOISE[n:]) for n in range(frames))
    content = io.BytesIO()
    first.save(content, image_format, save_all=bool(rest), append_images=rest)
    return content.getvalue()


def archive(*members):
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as file:
        for number, member in enumerate(members):
            file.writestr(zipfile.ZipInfo(str(number)), member)
    return content.getvalue()


def sound():
    content = io.BytesIO()
    with wave.open(content, "wb") as file:
        file.setparams((1, 1, 8000, 0, "NONE", ""))
        file.writeframes(NOISE)
    return content.getvalue()


def with_a_wrong_byte(content, offset):
    changed = bytearray(content)
    changed[offset] ^= 0xFF
    return bytes(changed)


IMAGES = {
    "a.png": picture("PNG"),
    "a.jpg": picture("JPEG"),
    "a.bmp": picture("BMP"),
    "animated.png": picture("PNG", frames=3),
    "animated.gif": picture("GIF", frames=3),
    "animated.webp": picture("WEBP", frames=3),
    "pages.tiff": picture("TIFF", frames=3),
}
ARCHIVES = {
    "a.zip": archive(NOISE),
    "a.gz": gzip.compress(NOISE),
    "a.bz2": bz2.compress(NOISE),
    "a.xz": lzma.compress(NOISE),
}
OTHERS = {
    "a.pdf": picture("PDF"),
    "linearized.pdf": sample("linearized.pdf"),  # It has an early %%EOF.
    "nested.zip": archive(archive(b"text"), NOISE),
    "a.docx": archive(NOISE),
    "a.wav": sound(),
    **{name: sample(name) for name in ("a.7z", "a.m4a", "a.ogg", "a.db", "a.webm")},
    "faststart.m4a": sample("faststart.m4a"),
}
INTACT = IMAGES | ARCHIVES | OTHERS
UNUSUAL = {
    "padded.pdf": picture("PDF") + bytes(5000),
    "html-after.pdf": picture("PDF") + b"<html>Thank you for your order</html>",
    "text-before.pdf": b"\r\nWarning: no font\r\n" + picture("PDF"),
    "padded.zip": archive(NOISE) + bytes(5000),
    "spanned.zip": b"PK00" + archive(NOISE),
    "no-members.zip": archive(),
    "padded.gz": gzip.compress(NOISE) + bytes(5000),
    "padded.xz": lzma.compress(NOISE) + bytes(8),
    "trailer.m4a": sample("a.m4a") + b"data from a camera",
    "motion-photo.jpg": picture("JPEG") + sample("a.m4a"),
    "jpeg.png": picture("JPEG"),
    "about-pdf.txt": b"A PDF starts with %PDF-1.7.",
    "tags.txt": b"ID3 tags are in MP3 files.",
}
UNCHECKABLE = {
    "password.zip": sample("password.zip"),
    "live.webm": sample("live.webm"),
    "streamed.wav": sound()[:4] + b"\xff" * 4 + sound()[8:],
    "trailer.gz": gzip.compress(NOISE) + b"signature",
    "cut.mp3": b"ID3\x04" + NOISE,
    "unknown.bin": NOISE,
}


@pytest.fixture
def outcome(add_upload):
    """Return a function that runs a file's job, and returns the file's state and reason."""

    def outcome(name, content):
        upload = add_upload(content, original_name=name)
        process_upload.enqueue(upload.pk, partition_key=upload.owner_id)
        summary = run_jobs("uploads")
        assert (summary.succeeded, summary.retried) == (1, 0)
        upload.refresh_from_db()
        return upload.state, upload.reason

    return outcome


@pytest.mark.parametrize("name", INTACT | UNUSUAL)
def test_a_healthy_file_is_done(outcome, name):
    assert outcome(name, (INTACT | UNUSUAL)[name]) == ("done", "")


@pytest.mark.filterwarnings("ignore::UserWarning")  # Pillow warns about a truncated TIFF.
@pytest.mark.parametrize("name", INTACT)
def test_a_truncated_file_fails(outcome, name):
    content = INTACT[name]

    for end in (30, len(content) // 2, len(content) - 30):
        assert outcome(name, content[:end]) == (DAMAGED if name in IMAGES else INCOMPLETE), end


@pytest.mark.parametrize("name", ["a.png", "a.txt"])
def test_an_empty_file_fails(outcome, name):
    assert outcome(name, b"") == ("failed", "This file is empty.")


@pytest.mark.parametrize("suffix", [".png", ".pdf", ".zip", ".mp4"])
@pytest.mark.parametrize("content", [b"<h1>Not found</h1>", bytes(100), b"\x89PN"])
def test_a_file_without_the_content_that_its_name_promises_fails(outcome, suffix, content):
    reason = f"This file is damaged, or it is not a {suffix} file."

    assert outcome(f"A{suffix.upper()}", content) == ("failed", reason)


@pytest.mark.parametrize("name", ARCHIVES)
def test_an_archive_with_a_wrong_byte_fails(outcome, name):
    assert outcome(name, with_a_wrong_byte(ARCHIVES[name], 1000)) == CORRUPT


def test_a_png_with_a_wrong_checksum_fails(outcome):
    assert outcome("a.png", with_a_wrong_byte(IMAGES["a.png"], -13)) == DAMAGED


@pytest.mark.parametrize("name", UNCHECKABLE)
def test_a_file_that_cannot_be_checked_is_neither_done_nor_failed(outcome, name):
    assert outcome(name, UNCHECKABLE[name]) == UNCHECKED


@pytest.mark.parametrize(
    ("module", "limit", "name"),
    [
        (integrity, "MAX_UNPACKED_BYTES", "a.gz"),
        (integrity, "MAX_UNPACKED_BYTES", "a.zip"),
        (integrity, "MAX_MEMBERS", "nested.zip"),
        (processing, "MAX_FRAMES", "animated.gif"),
        (processing, "MAX_PIXELS_OF_FRAMES", "animated.gif"),
    ],
)
def test_a_check_stops_at_its_limit(outcome, monkeypatch, module, limit, name):
    monkeypatch.setattr(module, limit, 1)

    assert outcome(name, INTACT[name]) == UNCHECKED


def test_a_failing_disk_is_not_mistaken_for_a_damaged_archive(add_upload, monkeypatch):
    def fail(file):
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(gzip, "open", fail)

    with pytest.raises(OSError, match="Input/output error"):
        process_upload(add_upload(ARCHIVES["a.gz"]).pk)
