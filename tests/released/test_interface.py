"""A program that follows the user docs keeps working.

The folder `interface` has the record. `names.txt` has a line for each command, option, setting, policy key, route and
field of the admin API, metric, field of the access log, chart value and Python name that the user docs show.
`json-types.json.xz` has the fields that commands print with `--json`. Each release replaces both.

Break a promise only where users gain by it. Then delete its line, and give the upgrade step in the changelog.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from released.interface import ASKS, RECORD, interface
from released.json_types import Types, json_types
from released.records import read_json


def test_no_documented_name_is_gone_or_has_new_requirements() -> None:
    promised = set((RECORD / "names.txt").read_text("utf-8").splitlines())
    now = interface()
    assert sorted(line for line in promised - now if ASKS not in line) == []
    assert (
        sorted(line for line in now - promised if ASKS in line and line.partition(ASKS)[0] in promised) == []
    )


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
@pytest.mark.extended  # a whole gateway is too slow for the quick suite
async def test_each_field_of_the_json_output_keeps_its_type() -> None:
    assert list(changes(read_json(RECORD / "json-types.json.xz"), await json_types())) == []
