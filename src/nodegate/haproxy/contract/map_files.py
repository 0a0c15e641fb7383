"""The format of HAProxy's map files, which the daemon and the relay read too. Pure."""

from __future__ import annotations


def parse_map_file(text: str) -> dict[str, str]:
    """Return a map file's entries. Each line has a key, a space and a value."""
    lines = text.removesuffix("\n").split("\n") if text else []
    pairs = (line.partition(" ") for line in lines)
    return {key: value for key, _, value in pairs}
