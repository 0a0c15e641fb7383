from __future__ import annotations

from inspect import signature
from pathlib import Path

from nodegate.cli import flatten_options
from nodegate.cli.shared.options import DaemonOptions


def test_the_options_of_a_daemon_stand_where_the_command_takes_them_and_reach_it_as_one_value():
    seen: list[object] = []

    @flatten_options
    def command(*, first: int, options: DaemonOptions, last: int = 2) -> None:
        """Do it."""
        seen.extend((first, options, last))

    assert list(signature(command).parameters) == ["first", "state", "admin", "token", "last"]
    assert command.__doc__ == "Do it."
    command(first=1, state=Path("there"), admin=None, token="t", last=3)
    assert seen == [1, DaemonOptions(state=Path("there"), token="t"), 3]
