"""Commands and units of a host: what they say, or why that is not known."""

from __future__ import annotations

import os

import pytest

from nodegate.host.doctor.gather import base
from nodegate.host.doctor.gather.base import Unknown, active, enabled, pairs, run, show
from support.hosts.fakehost import FakeHost


def test_a_command_returns_its_output_or_raises_the_reason(
    fake_host: FakeHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_host.prints("good", "a=1\nb = 2 = 3")
    fake_host.prints("bad", "first line\nsecond line", code=3)
    fake_host.program("slow", "#!/bin/sh\nexec /bin/sleep 60\n")
    fake_host.program("odd", "no program")
    assert pairs(run("good")) == {"a": "1", "b": "2 = 3"}
    assert run("bad", ok=(0, 3)) == "first line\nsecond line\n"
    root = "" if os.geteuid() == 0 else "needs root: "
    for command, words in (
        ("missing", "missing is not installed"),
        ("bad", f"{root}bad ended with 3: first line"),
        ("odd", "odd cannot be started: Exec format error"),
    ):
        with pytest.raises(Unknown) as caught:
            run(command)
        assert str(caught.value) == words
    monkeypatch.setattr(base, "COMMAND_TIMEOUT", 0.2)
    with pytest.raises(Unknown, match=r"slow did not end within 0\.2 s"):
        run("slow")
    monkeypatch.setattr(base, "COMMAND_TIMEOUT", 10.0)
    monkeypatch.setattr(base, "MAX_OUTPUT", 14)
    assert run("good")
    with pytest.raises(Unknown, match="wrote more than 14 characters"):
        run("bad", ok=(3,))


def test_units_are_filtered_by_their_states(fake_host: FakeHost) -> None:
    fake_host.unit("a.service", UnitFileState="static")
    fake_host.unit("b.service", ActiveState="inactive")
    fake_host.unit("c.service", UnitFileState="disabled")
    names = ("a.service", "b.service", "c.service", "gone.service")
    assert active(names) == ["a.service", "c.service"]
    assert enabled(names) == ["a.service", "b.service"]
    assert show("gone.service", "LoadState") == {"LoadState": "not-found"}
    fake_host.prints("systemctl", "ActiveState=active")
    with pytest.raises(Unknown, match="reported 1 units, expected 4"):
        active(names)
