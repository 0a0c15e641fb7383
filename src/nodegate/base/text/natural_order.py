"""Natural sort order for names with numbers. Pure."""

from __future__ import annotations

import re


def natural(text: str) -> tuple[tuple[bool, int, str], ...]:
    """A sort key that puts node2 before node10."""
    parts = re.findall(r"[0-9]+|[^0-9]+", text)
    return tuple((part.isdigit(), int(part) if part.isdigit() else 0, part) for part in parts)
