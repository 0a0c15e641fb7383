"""HAProxy's configuration as typed sections, and the one renderer that turns them into text.

Nothing decides here: a section is an ordered list of directives, a directive a list of words. Every word
is quoted on its own, so a value can neither end its line nor become a second word.
"""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

from nodegate.common.errors import Unsafe

Words = tuple[str, ...]

MAX_WORDS = 64
"""HAProxy reads at most this many words on one line (MAX_LINE_ARGS in its source)."""


class Expanded(str):
    """A word in which HAProxy puts a variable of its environment. A user's text of the same characters is not equal to it, and
    stays text."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return self is other

    def __ne__(self, other: object) -> bool:
        return self is not other

    __hash__ = str.__hash__


GUARD, LIMIT, TURN, ANSWER, KEEP, DIVIDE, SERVER_WITH = (
    Expanded(f"${{NODEGATE_{name.upper()}-lua.nodegate_{name}}}")
    for name in ("guard", "limit", "turn", "answer", "keep", "divide", "server_with")
)
"""The samples by which HAProxy asks the guard: its verdict, the limit that a request breaks, its place in queues, an
answer that is given again, whether one is kept, which calls of a batch have one, and which server has the newest block that a request needs. HAProxy has them from its environment, where the guard has written them by the time that it reads the rules. The master of
HAProxy 3.1 and newer reads them without the guard: what stands behind the dash spares it a warning for each."""

_PLAIN = re.compile(r"[A-Za-z0-9_.,:;/@%+=\[\]{}()<>*^|!?&~-]+")
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_NAME = re.compile(r"[A-Za-z0-9_.:-]+")
_SERVER_LINE = "    server "


def words(*parts: object) -> Words:
    """One directive of `parts`; numbers are written in decimal."""
    return tuple(part if isinstance(part, Expanded) else str(part) for part in parts)


def stick_table(length: int, size: str, expire: str, store: str, *more: str) -> Words:
    """Counters by texts of up to `length` bytes."""
    return words(
        "stick-table", "type", "string", "len", length, "size", size, "expire", expire, "store", store, *more
    )


def quote(word: str) -> str:
    """`word` as exactly one word of a configuration line.

    Single quotes take everything literally, `$` and `\\` too. Raises Unsafe for what no quoting can carry:
    control characters (a line break would start a new directive) and text that is not Unicode.
    """
    if _CONTROL.search(word) or not _is_unicode(word):
        raise Unsafe(f"{word!r} has a character that HAProxy's configuration cannot carry: remove it")
    if _PLAIN.fullmatch(word):
        return word
    if isinstance(word, Expanded):
        return f'"{word}"'
    return "'" + word.replace("'", r"'\''") + "'"


def literal(text: str) -> str:
    """`text` for a place where HAProxy expects a log-format: `%` stands for itself."""
    return text.replace("%", "%%")


def section_name(name: str) -> str:
    """`name` if HAProxy takes it as the name of a section or a server. Raises Unsafe otherwise."""
    if _NAME.fullmatch(name) is None:
        raise Unsafe(f"{name!r} is not a name for HAProxy: use letters, digits, '.', '_', ':' and '-'")
    return name


@dataclass(frozen=True, slots=True, kw_only=True)
class Section:
    """A section of the file that has a name."""

    name: str
    lines: tuple[Words, ...] = ()


class Peers(Section):
    """`peers NAME`: other HAProxies that share counters. Their lines are no `server` lines of a backend, and
    no server is ever added to them."""


class Userlist(Section):
    """`userlist NAME`: who may use what asks for a name and a password."""


class Frontend(Section):
    """`frontend NAME`: where clients come in."""


class Backend(Section):
    """`backend NAME`: servers that answer for each other. The servers come and go, so they are no part of
    this: `insert_servers` adds their lines to the text."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """A whole configuration. `process` are the lines of `global`, `defaults` what all frontends and backends start from.
    Sections appear in the text in the order of the fields."""

    process: tuple[Words, ...] = ()
    defaults: tuple[Words, ...] = ()
    peers: tuple[Peers, ...] = ()
    users: tuple[Userlist, ...] = ()
    frontends: tuple[Frontend, ...] = ()
    backends: tuple[Backend, ...] = ()


def to_text(config: Config) -> str:
    """The configuration file without servers. Raises Unsafe when a value cannot be written or a name
    occurs twice."""
    _refuse_twins(config)
    named: tuple[tuple[str, Sequence[Section]], ...] = (
        ("peers", config.peers),
        ("userlist", config.users),
        ("frontend", config.frontends),
        ("backend", config.backends),
    )
    blocks = [_block(("global",), config.process), _block(("defaults",), config.defaults)]
    for keyword, sections in named:
        blocks += [_block((keyword, section_name(item.name)), item.lines) for item in sections]
    return "\n".join(blocks)


@lru_cache(maxsize=16_384)  # the backends of a thousand pools have nearly the same lines
def line_text(directive: Words) -> str:
    """One directive as it stands in its section, without the line's end."""
    if not 0 < len(directive) <= MAX_WORDS:
        raise Unsafe(f"a directive has 1 to {MAX_WORDS} words, this one {len(directive)}: {directive[:4]}")
    return "    " + " ".join(quote(word) for word in directive)


def skeleton_digest(config: Config) -> str:
    """Digest (24 hex digits) of all that only a reload can change: everything but the servers."""
    return hashlib.sha256(to_text(config).encode()).hexdigest()[:24]


def insert_servers(text: str, servers: Mapping[str, Sequence[str]]) -> str:
    """`text` with the lines of `servers` (by backend) at the end of their backends.

    Servers of a backend that the text does not have are left out: nothing could lead to them.
    """
    blocks = []
    for block in text.split("\n\n"):
        kind, _, name = block.partition("\n")[0].partition(" ")
        lines = servers.get(name, ()) if kind == "backend" else ()
        blocks.append("\n".join([block.rstrip("\n"), *lines]))
    return "\n\n".join(blocks) + "\n"


def split_servers(text: str) -> tuple[str, dict[str, list[str]]]:
    """The inverse of `insert_servers`: the text without servers, and the lines of each backend."""
    servers: dict[str, list[str]] = {}
    kept: list[str] = []
    backend = ""
    for line in text.splitlines():
        if line.startswith("backend "):
            backend = line.removeprefix("backend ")
        if backend and line.startswith(_SERVER_LINE):  # those of `peers`, before all backends, stay
            servers.setdefault(backend, []).append(line)
        else:
            kept.append(line)
    return "\n".join(kept) + "\n", servers


def _block(header: Words, lines: Sequence[Words]) -> str:
    return "\n".join([" ".join(header), *(line_text(line) for line in lines)]) + "\n"


def _refuse_twins(config: Config) -> None:
    for sections in (config.frontends, config.backends):
        names = Counter(section.name for section in sections)
        if twins := {name for name, count in names.items() if count > 1}:
            raise Unsafe(f"two sections are named {', '.join(sorted(twins))}")


def _is_unicode(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True
