"""Recognize the type of a file from its first bytes."""

from __future__ import annotations

import re
from typing import NamedTuple

MAX_PREFIX_BYTES = 1024


class FileType(NamedTuple):
    content_type: str
    signature: bytes  # A regular expression.
    suffixes: tuple[str, ...] = ()  # Files with these suffixes must have a signature.


FILE_TYPES = [
    FileType("image/png", rb"\x89PNG\r\n\x1a\n", (".png",)),
    FileType("image/jpeg", rb"\xff\xd8\xff", (".jpg", ".jpeg")),
    FileType("image/gif", rb"GIF8[79]a", (".gif",)),
    FileType("image/webp", rb"RIFF....WEBP", (".webp",)),
    FileType("image/bmp", rb"BM....\0\0\0\0", (".bmp",)),
    FileType("image/tiff", rb"II[*+]\0|MM\0[*+]", (".tif", ".tiff")),
    FileType("audio/wav", rb"(RIFF|RF64)....WAVE", (".wav",)),
    FileType("audio/mpeg", rb"ID3[\x02-\x04]|\xff[\xe2\xe3\xf2\xf3\xfa\xfb]", (".mp3",)),
    FileType("audio/ogg", rb"OggS\0", (".ogg", ".opus")),
    FileType("audio/flac", rb"fLaC", (".flac",)),
    FileType("video/mp4", rb"\0...ftyp", (".mp4", ".m4a")),
    FileType("video/webm", rb"\x1a\x45\xdf\xa3", (".webm", ".mkv")),
    FileType("application/pdf", rb"%PDF-", (".pdf",)),
    FileType("application/zip", rb"PK\x03\x04|PK\x05\x06", (".zip",)),
    FileType("application/gzip", rb"\x1f\x8b\x08", (".gz", ".tgz")),
    FileType("application/x-bzip2", rb"BZh[1-9](1AY&SY|\x17rE8P)", (".bz2",)),
    FileType("application/x-xz", rb"\xfd7zXZ\0", (".xz",)),
    FileType("application/zstd", rb"\x28\xb5\x2f\xfd", (".zst",)),
    FileType("application/x-7z-compressed", rb"7z\xbc\xaf\x27\x1c", (".7z",)),
    FileType("application/vnd.sqlite3", rb"SQLite format 3\0"),
    FileType("application/x-elf", rb"\x7fELF"),
]
TYPES_BY_SUFFIX = {suffix: one for one in FILE_TYPES for suffix in one.suffixes}


def content_type_of(head: bytes, suffix: str) -> str | None:
    """Return the type of a file that starts with ``head``, or None if it has no known signature.

    Some programs write other bytes before the signature, as in a PDF. That is only accepted for
    the type that ``suffix`` names, because any text can mention a signature.
    """
    for file_type in FILE_TYPES:
        if re.match(file_type.signature, head, re.DOTALL):
            return file_type.content_type
    named = TYPES_BY_SUFFIX.get(suffix)
    if named and re.search(named.signature, head[:MAX_PREFIX_BYTES], re.DOTALL):
        return named.content_type
    return None
