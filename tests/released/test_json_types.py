"""Every field that a release printed with `--json` is still there, with the same type."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from released.accepted import JSON_TYPES, unexplained
from released.json_types import Types, json_types
from released.records import read_json, releases_with


def changes(before: Types, now: Types) -> Iterator[str]:
    for command, paths in before.items():
        if command not in now:
            yield f"{command}: prints nothing"
            continue
        for path, old in paths.items():
            if ".data." in path:  # its fields depend on which events happened to occur
                continue
            new = now[command].get(path)
            parent = path.rpartition(".")[0]
            if new is None and not path.endswith(("[]", "*")) and now[command].get(parent):
                yield f"{command}: {path} is gone"
            elif new and old and not set(old) <= set(new):
                yield f"{command}: {path} was {' or '.join(old)}, is {' or '.join(new)}"


@pytest.mark.scenario
async def test_types_differ_only_where_that_is_accepted() -> None:
    now = await json_types()
    problems = []
    for release in releases_with("json-types.json.xz"):
        found = list(changes(read_json(release / "json-types.json.xz"), now))
        problems += [
            f"{release.name}: {line}" for line in unexplained(found, JSON_TYPES.get(release.name, {}))
        ]
    assert not problems, "\n".join(problems)
