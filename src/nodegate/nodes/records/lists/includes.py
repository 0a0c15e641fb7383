"""Follows the includes of a dshackle configuration. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from pathlib import PurePath
from typing import Protocol

from nodegate.errors import BadDocument
from nodegate.nodes.records.lists.fields import Unusable
from nodegate.nodes.records.lists.gateways import GatewayFile
from nodegate.nodes.records.lists.parsers import read_included
from nodegate.nodes.records.lists.variables import Variables

MAX_INCLUDES = 1000

_NOT_FOLLOWED = "includes are followed only by `nodegate nodes import FILE`; import these files one by one"
_NOT_FOUND = "these included files do not exist here; import them one by one"


class Files(Protocol):
    """Reads the files that a dshackle configuration includes. `main` is the path of its top-level file."""

    @property
    def main(self) -> PurePath: ...

    def identify(self, path: PurePath) -> str | None:
        """An identity that is the same for all paths to one file; None if `path` is not a regular file."""

    def read(self, path: PurePath) -> str:
        """Read an included file. Raises BadDocument."""


def with_includes(
    main: GatewayFile, disk: Files | None, variables: Variables
) -> tuple[list[GatewayFile], list[Unusable]]:
    """Follow the includes of the configuration file `main`, recursively. Return `main` and each included file once, and
    the includes that cannot be followed. If `disk` is None, no include is followed. Raises BadDocument."""
    if disk is None:
        return [main], [Unusable(name, _NOT_FOLLOWED) for name in main.includes]
    files = [main]
    unusable = []
    seen = {disk.identify(disk.main)}
    waiting = deque((name, disk.main.parent) for name in main.includes)
    for _ in range(MAX_INCLUDES):
        if not waiting:
            break
        name, folder = waiting.popleft()
        places = _places(PurePath(variables.expanded(name)), disk.main.parent, folder)
        found = next(filter(disk.identify, places), None)
        if found is None:
            unusable.append(Unusable(name, _NOT_FOUND))
        elif (identity := disk.identify(found)) not in seen:
            seen.add(identity)
            if included := read_included(disk.read(found), str(found)):
                files.append(included)
                waiting.extend((each, found.parent) for each in included.includes)
    if waiting:
        raise BadDocument.at(main.name, f"has more than {MAX_INCLUDES} includes")
    return files, unusable


def _places(name: PurePath, main_folder: PurePath, own_folder: PurePath) -> Iterator[PurePath]:
    """Yield the paths at which to look for the included file `name`.

    A relative name is tried in `main_folder`, as dshackle does, and then in `own_folder`, that of the including file.
    An absolute name is often a path inside a container that mounts `main_folder`, so its trailing parts are also tried
    below that folder.
    """
    yield main_folder / name
    if not name.is_absolute():
        yield own_folder / name
        return
    for start in range(1, len(name.parts)):
        yield main_folder.joinpath(*name.parts[start:])
