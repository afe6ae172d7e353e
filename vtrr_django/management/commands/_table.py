"""Plain text tables for command output."""

from __future__ import annotations

from collections.abc import Sequence

MAX_CELL_WIDTH = 48


def table(headers: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Format a table with numbers aligned right and text aligned left."""
    cells = [[_truncate_middle(_text(value)) for value in row] for row in rows]
    right = [
        bool(rows) and all(isinstance(row[column], (int, float)) for row in rows)
        for column in range(len(headers))
    ]
    widths = [max(map(len, column)) for column in zip(headers, *cells, strict=True)]
    lines = [
        "  ".join(
            cell.rjust(width) if to_right else cell.ljust(width)
            for cell, width, to_right in zip(line, widths, right, strict=True)
        ).rstrip()
        for line in [list(headers), *cells]
    ]
    return "\n".join(lines)


def _text(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int):
        return f"{value:,}"
    if isinstance(value, float):
        return f"{value:g}"
    return str(value)


def _truncate_middle(text: str) -> str:
    if len(text) <= MAX_CELL_WIDTH:
        return text
    half = (MAX_CELL_WIDTH - 3) // 2
    return f"{text[: MAX_CELL_WIDTH - 3 - half]}...{text[-half:]}"
