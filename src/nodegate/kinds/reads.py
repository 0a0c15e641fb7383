"""The reads with which `nodegate compare` tests a kind of node. They are in `reads.toml`, in the kind's folder."""

from __future__ import annotations

from fnmatch import fnmatchcase
from functools import cache
from typing import Any

import msgspec
from msgspec import Struct

from nodegate.base.chains import chain_file
from nodegate.health.formats import parse_version

Params = str | list[Any] | dict[str, Any]
"""The arguments of a call. A string is the path of a GET request. For gRPC, a table's keys are field numbers, and a
string that begins with 0x stands for bytes.

`{NAME}` stands for an input, and `{NAME:FORM}` converts it to `hex`, `decimal`, `number` or `base64`. Besides those that
`Reads.inputs` finds, there are `height`, `next` for the following block, and `null`."""


class Source(Struct, frozen=True, forbid_unknown_fields=True):
    """A call whose result has inputs for other calls. `find` has the path to each input. A list on that path stands for
    its last item that has the rest."""

    method: str
    params: Params
    find: dict[str, str]


class Listing(Struct, frozen=True, forbid_unknown_fields=True):
    """A call in whose response the regular expression `names` finds the node's methods."""

    method: str
    params: Params
    names: str


class Reads(Struct, frozen=True, forbid_unknown_fields=True):
    compared: dict[str, str] = {}
    """The newest version of each node software on which `nodegate compare` has found nothing."""
    varying: frozenset[str] = frozenset()
    """The methods whose results describe the node or the moment, so that any result is as good as another."""
    estimates: frozenset[str] = frozenset()
    """The methods whose values differ between nodes, but whose results must be as complete."""
    ignored: frozenset[str] = frozenset()
    """Fields that a correct node may leave out."""
    closed: dict[str, tuple[str, ...]] = {}
    """Patterns for the methods that the shipped policy leaves out on purpose, by the reason."""
    listing: Listing | None = None
    inputs: tuple[Source, ...] = ()
    absent: dict[str, Any] = {}
    """Inputs that name nothing on any chain."""
    reads: dict[str, list[Params]] = {}
    """The calls, by method. The first must be a cheap one without inputs."""

    def why_closed(self, method: str) -> str | None:
        matching = (why for why, names in self.closed.items() if any(fnmatchcase(method, n) for n in names))
        return next(matching, None)


@cache
def reads_of(kind: str) -> Reads:
    """The reads of a built-in kind. Any other kind has none."""
    return msgspec.convert(chain_file(kind, "reads.toml"), Reads)


def comparison_note(kind: str, app: str | None, version: str | None) -> str | None:
    """Name the newest version of a node's software that nodegate was compared with, and suggest `nodegate compare` if
    the node's is newer. None if the node names no version, or the kind was never compared."""
    compared = reads_of(kind).compared
    if not compared or not version:
        return None
    advice = "`nodegate compare` shows whether clients get what this node serves"
    # A kind whose nodes name no software has only one.
    name = next((name for name in compared if not app or name.lower() == app.lower()), None)
    if name is None:
        return f"nodegate was not compared with {app}; {advice}"
    newest = f"nodegate was compared with {name} {compared[name]}"
    own, known = parse_version(version), parse_version(compared[name])
    if own is not None and known is not None and own <= known:
        return newest
    return f"{newest}, and not with {version}; {advice}"
