"""Matching strings against the patterns of policies."""

from __future__ import annotations

from nodegate.policy.patterns import UNBOUNDED, Atom, PathRule, Segment


def fits(atoms: tuple[Atom, ...], value: bytes) -> bool:
    """Whether the whole of `value` fits."""
    at = 0
    for atom in atoms:
        end = at
        limit = len(value) if atom.most == UNBOUNDED else min(len(value), at + atom.most)
        while end < limit and value[end] in atom.chars:
            end += 1
        if end - at < atom.least:
            return False
        at = end
    return at == len(value)


def glob_found(pattern: str, value: bytes, *, whole: bool) -> bool:
    """Whether `value` fits the glob, letters of either case alike. Without `whole` it may stand anywhere."""
    text = value.lower()
    parts = pattern.lower().encode().split(b"*")
    if not whole:
        parts = [b"", *parts, b""]
    if len(parts) == 1:
        return text == parts[0]
    if not text.startswith(parts[0]):
        return False
    at = len(parts[0])
    for part in parts[1:-1]:
        found = text.find(part, at)
        if found < 0:
            return False
        at = found + len(part)
    return len(text) - at >= len(parts[-1]) and text.endswith(parts[-1])


def path_fits(rule: PathRule, segments: tuple[bytes, ...]) -> bool:
    """Whether a decoded path, cut at its slashes, fits. A variable never fits an empty segment."""
    if len(segments) < len(rule.segments) or (len(segments) > len(rule.segments) and not rule.rest):
        return False
    return all(_segment_fits(wanted, found) for wanted, found in zip(rule.segments, segments, strict=False))


def _segment_fits(wanted: Segment, found: bytes) -> bool:
    if wanted.literal is not None:
        return found == wanted.literal.encode()
    return bool(found) and (wanted.atoms is None or fits(wanted.atoms, found))
