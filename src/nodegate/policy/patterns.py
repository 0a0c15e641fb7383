r"""Policies use three small pattern languages. None of them backtracks, so matching always takes linear time. Pure.

- **Value patterns** consist of characters and character classes with repetitions, such as `[A-Z9]{81}`, `0x[0-9a-f]+`
  or `[0-9.]{1,16}`. A repetition is possessive: it takes as much as it can and never gives anything back. There are no
  groups, alternatives, negated classes or wildcard dots; write `\.` for a dot.
- **Globs**, for user agents and bodies, are literal text in which `*` matches anything, from left to right.
- **Path patterns** have variables, as in `/api/blocks/{id}`, which may have a value pattern, as in
  `/api/blocks/{id:0x[0-9a-f]{64}}`. A final `/**` matches everything below a path. Paths without variables are tried
  first, and then the others in the order of the document.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from itertools import zip_longest

_QUANTIFIER = re.compile(r"\{([0-9]{1,5})(?:(,)([0-9]{1,5})?)?\}|([*+?])")
_SEGMENT = re.compile(r"[A-Za-z0-9._~@:$&'()+,=!-]+")
_VARIABLE = re.compile(r"\{([a-z][a-z0-9_]*)(?::(.+))?\}", re.DOTALL)
UNBOUNDED = 0


@dataclass(frozen=True, slots=True)
class Atom:
    """One element of a value pattern: a character class with its repetition, such as `[a-f]{2,4}`."""

    chars: frozenset[int]
    least: int
    """The minimum number of repetitions."""
    most: int
    """The maximum number of repetitions, or `UNBOUNDED`."""


@dataclass(frozen=True, slots=True)
class Segment:
    """One segment of a path pattern: fixed text or a variable."""

    literal: str | None
    """The segment's fixed text; None for a variable."""
    atoms: tuple[Atom, ...] | None = None
    """The pattern that a variable's value must match; None if it has none."""


@dataclass(frozen=True, slots=True)
class PathRule:
    """A parsed path pattern, such as `/api/blocks/{id}`."""

    segments: tuple[Segment, ...]
    rest: bool
    """True if the pattern ends in `/**`, so that any further segments may follow."""

    @property
    def literal(self) -> bool:
        """True if exactly one path matches."""
        return not self.rest and all(segment.literal is not None for segment in self.segments)


def parse_pattern(text: str) -> tuple[Atom, ...]:
    """Parse a value pattern, such as `0x[0-9a-f]+`. Raises ValueError with the reason and the position."""
    atoms: list[Atom] = []
    offset = 0
    while offset < len(text):
        if text[offset] == "[":
            chars, offset = _read_class(text, offset)
        else:
            chars, offset = _read_char(text, offset)
        minimum = 1
        maximum = 1
        if (match := _QUANTIFIER.match(text, offset)) is not None:
            minimum, maximum = _bounds(match)
            offset = match.end()
        if maximum != UNBOUNDED and minimum > maximum:
            raise ValueError(f"in {text!r} a repetition's minimum is greater than its maximum")
        _refuse_starved(atoms, chars, minimum, text)
        atoms.append(Atom(chars, minimum, maximum))
    return tuple(atoms)


def _refuse_starved(atoms: list[Atom], chars: frozenset[int], minimum: int, text: str) -> None:
    """Raise ValueError if a repetition would consume the characters that the next element requires, as in `[0-9]+0`.
    Repetitions do not backtrack."""
    for before in reversed(atoms):
        if before.most != UNBOUNDED and before.least == before.most:
            return
        if minimum and chars & before.chars:
            raise ValueError(
                f"in {text!r} a repetition would swallow what must follow it; give it a fixed length"
            )
        if before.least:
            return


def _bounds(match: re.Match[str]) -> tuple[int, int]:
    if (sign := match.group(4)) is not None:
        return {"*": (0, UNBOUNDED), "+": (1, UNBOUNDED), "?": (0, 1)}[sign]
    minimum = int(match.group(1))
    if match.group(2) is not None and not match.group(3):
        return minimum, UNBOUNDED
    if not (maximum := int(match.group(3) or minimum)):
        raise ValueError("a repetition of at most 0 never matches anything")
    return minimum, maximum


def _read_char(text: str, offset: int) -> tuple[frozenset[int], int]:
    char = text[offset]
    if char == "\\" and offset + 1 < len(text):
        return frozenset({_code(text, offset + 1)}), offset + 2
    if char in "\\^$.|()*+?{}]":
        raise ValueError(
            f"in {text!r}, position {offset + 1}: {char!r} has no meaning here; write \\{char} for itself"
        )
    return frozenset({_code(text, offset)}), offset + 1


def _read_class(text: str, offset: int) -> tuple[frozenset[int], int]:
    chars: set[int] = set()
    start = offset
    offset += 1
    if text[offset : offset + 1] == "^":
        raise ValueError(f"in {text!r} a class is negated; name the allowed characters instead")
    while text[offset : offset + 1] != "]":
        if offset >= len(text):
            raise ValueError(f"in {text!r} the class at position {start + 1} has no end")
        low, offset = _class_char(text, offset)
        if text[offset : offset + 1] == "-" and text[offset + 1 : offset + 2] not in {"]", ""}:
            high, offset = _class_char(text, offset + 1)
            if high < low:
                raise ValueError(f"in {text!r} a range runs backwards")
            chars.update(range(low, high + 1))
        else:
            chars.add(low)
    if not chars:
        raise ValueError(f"in {text!r} the class at position {start + 1} is empty")
    return frozenset(chars), offset + 1


def _class_char(text: str, offset: int) -> tuple[int, int]:
    if text[offset] == "\\" and offset + 1 < len(text):
        return _code(text, offset + 1), offset + 2
    return _code(text, offset), offset + 1


def _code(text: str, offset: int) -> int:
    if not " " <= text[offset] <= "~":
        raise ValueError(f"in {text!r}, position {offset + 1}: only printable ASCII can be matched")
    return ord(text[offset])


@lru_cache(maxsize=1024)
def parse_path(text: str) -> PathRule:
    """Parse a path pattern. Raises ValueError with the reason."""
    if text == "/":
        return PathRule(segments=(Segment(""),), rest=False)
    if not text.startswith("/"):
        raise ValueError(f"{text!r} is not a path: it starts with /")
    rest = text.endswith("/**")
    body = text.removesuffix("/**")[1:]
    parts = body.split("/") if body else []
    return PathRule(segments=tuple(_segment(part, text) for part in parts), rest=rest)


def _segment(part: str, text: str) -> Segment:
    if (variable := _VARIABLE.fullmatch(part)) is not None:
        pattern = variable.group(2)
        if pattern is None:
            return Segment(None, None)
        return Segment(None, parse_pattern(pattern))
    if _SEGMENT.fullmatch(part) is None or part in {".", ".."}:
        raise ValueError(
            f"in the path {text!r} {part!r} is neither plain text nor {{name}} nor {{name:pattern}}"
        )
    return Segment(part)


def intersection(first: PathRule, second: PathRule) -> PathRule | None:
    """Return a pattern for the paths that match both patterns, or None if no path does.

    The result may match too much. If both patterns have a constrained variable such as `{id:[0-9]+}` in the same
    segment, the two are assumed to overlap unless they must begin with different characters. The result then gets the
    variable of `first`.
    """
    shorter = min(first, second, key=lambda rule: len(rule.segments))
    if len(first.segments) != len(second.segments) and not shorter.rest:
        return None
    segments = []
    for one, other in zip_longest(first.segments, second.segments, fillvalue=Segment(None)):
        narrow, wide = sorted((one, other), key=lambda each: (each.literal is None, each.atoms is None))
        if narrow.literal is not None and not _matches(wide, narrow.literal):
            return None
        if narrow.atoms and wide.atoms and _begin_differently(narrow.atoms[0], wide.atoms[0]):
            return None
        segments.append(narrow)
    return PathRule(segments=tuple(segments), rest=first.rest and second.rest)


def _begin_differently(one: Atom, other: Atom) -> bool:
    return bool(one.least and other.least) and one.chars.isdisjoint(other.chars)


def _matches(segment: Segment, text: str) -> bool:
    if segment.atoms is None:
        return segment.literal in {None, text}
    left = text.encode()
    for atom in segment.atoms:
        taken = min(len(left) - len(left.lstrip(bytes(atom.chars))), atom.most or len(left))
        if taken < atom.least:
            return False
        left = left[taken:]
    return not left
