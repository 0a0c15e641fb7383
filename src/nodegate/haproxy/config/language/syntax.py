"""HAProxy's configuration as typed sections, and the one renderer that turns them into text.

There is no logic here: a section is an ordered list of directives, and a directive is a list of words. Every word is
quoted separately, so a value can neither end its line nor become a second word.
"""

from __future__ import annotations

import hashlib
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from nodegate.base.memo import fleet_cache
from nodegate.errors import Unsafe

Words = tuple[str, ...]
"""A directive of haproxy.cfg or a part of one, such as a condition, as unquoted words."""

MAX_WORDS = 64
"""HAProxy reads at most this many words on one line (MAX_LINE_ARGS in its source)."""


class Line(str):
    """A string that is rendered with a newline at its end, for response bodies. JSON-RPC nodes end their responses with
    a newline, and some clients wait for it."""

    __slots__ = ()


_PLAIN = re.compile(r"[A-Za-z0-9_.,:;/@%+=\[\]{}()<>*^|!?&~-]+")
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
_NAME = re.compile(r"[A-Za-z0-9_.:-]+")
_SERVER_LINE = "    server "


def words(*parts: object) -> Words:
    """Convert the arguments to the words of one directive. Numbers are written in decimal."""
    return tuple([part if type(part) is str or type(part) is Line else str(part) for part in parts])


def stick_table(length: int, size: str, expire: str, store: str, *more: str) -> Words:
    return words(
        "stick-table", "type", "string", "len", length, "size", size, "expire", expire, "store", store, *more
    )


def quote(word: str) -> str:
    """Quote `word` as exactly one word of a configuration line.

    Single quotes make everything literal, including `$` and `\\`. Raises Unsafe for what cannot be quoted: control
    characters (a line break would start a new directive) and invalid Unicode.
    """
    if _PLAIN.fullmatch(word) and not isinstance(word, Line):
        return word
    if _CONTROL.search(word) or not _is_unicode(word):
        raise Unsafe(f"{word!r} has a character that HAProxy's configuration cannot carry: remove it")
    if isinstance(word, Line):
        return quote(str(word)) + r"\n"
    return "'" + word.replace("'", r"'\''") + "'"


NO_REUSE = (words("http-reuse", "never"), words("option", "http-server-close"))
"""Gives each request a new connection to its server. If the server died on a reused connection, HAProxy would
disconnect the client without a response."""

NO_DELAY = words("option", "http-no-delay")
"""The directive that makes a backend forward each piece of a streamed response at once.

Without it, the kernel holds each piece of a response of unknown length for 200 ms, in the hope of filling a packet.
Backends whose responses are single documents keep that delay, because it saves packets.
"""


def literal(text: str) -> str:
    """Escape text for use in a log-format string."""
    return text.replace("%", "%%")


def section_name(name: str) -> str:
    """Return `name` if it is valid for a section or a server. Raises Unsafe otherwise."""
    if _NAME.fullmatch(name) is None:
        raise Unsafe(f"{name!r} is not a name for HAProxy: use letters, digits, '.', '_', ':' and '-'")
    return name


@dataclass(frozen=True, slots=True, kw_only=True)
class Section:
    name: str
    lines: tuple[Words, ...] = ()


class Peers(Section):
    """`peers NAME`: other HAProxies that share counters. Its `server` lines name these peers. Unlike a backend's, they
    cannot change at run time."""


class Userlist(Section):
    """`userlist NAME`: the users for basic authentication."""


class Frontend(Section):
    """`frontend NAME`: accepts client connections."""


class Backend(Section):
    """`backend NAME`: interchangeable servers. They change at run time, so `insert_servers` adds them to the text
    later."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """A whole haproxy.cfg without its servers. Sections are rendered in the order of the fields."""

    process: tuple[Words, ...] = ()
    """The lines of the `global` section."""
    defaults: tuple[Words, ...] = ()
    peers: tuple[Peers, ...] = ()
    users: tuple[Userlist, ...] = ()
    frontends: tuple[Frontend, ...] = ()
    backends: tuple[Backend, ...] = ()


def to_text(config: Config) -> str:
    """The configuration file without servers. Raises Unsafe for an unwritable value or a duplicate name."""
    _reject_duplicates(config)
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


# Rendered lines are cached, because the backends of a thousand pools have nearly the same ones.
@fleet_cache
def line_text(directive: Words) -> str:
    """Render one indented directive, without a newline."""
    if not 0 < len(directive) <= MAX_WORDS:
        raise Unsafe(f"a directive has 1 to {MAX_WORDS} words, this one {len(directive)}: {directive[:4]}")
    return "    " + " ".join(map(quote, directive))


def hash_config(config: Config) -> str:
    """The config hash (24 hex digits) of everything that needs a reload to change: all but the servers."""
    return hashlib.sha256(to_text(config).encode()).hexdigest()[:24]


def insert_servers(text: str, servers: Mapping[str, Sequence[str]]) -> str:
    """Append the server lines to their backends in the configuration `text`. Lines for a backend that `text` lacks are
    dropped."""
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
        # The `server` lines of `peers` sections precede all backends, and stay in the text.
        if backend and line.startswith(_SERVER_LINE):
            servers.setdefault(backend, []).append(line)
        else:
            kept.append(line)
    return "\n".join(kept) + "\n", servers


def _block(header: Words, lines: Sequence[Words]) -> str:
    return "\n".join([" ".join(header), *map(line_text, lines)]) + "\n"


def _reject_duplicates(config: Config) -> None:
    for sections in (config.frontends, config.backends):
        names = Counter(section.name for section in sections)
        if duplicates := {name for name, count in names.items() if count > 1}:
            raise Unsafe(f"two sections are named {', '.join(sorted(duplicates))}")


def _is_unicode(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return False
    return True


def milliseconds(seconds: float) -> str:
    """Format seconds as an HAProxy duration of at least 1 ms."""
    return f"{max(1, round(seconds * 1000))}ms"
