from __future__ import annotations

import io
import sys
from pathlib import Path

import pytest

from nodegate.cli import run
from nodegate.model.access import Role
from nodegate.web.dashboard.passwords import Passwords

GOOD = "correct horse battery"


def typed(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))


def test_a_password_comes_from_standard_input(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    typed(monkeypatch, f"{GOOD}\n")
    assert run(["password", "set", "--role", "viewer", "--state", str(tmp_path)]) == 0
    assert Passwords(tmp_path).role_of(GOOD) is Role.VIEWER
    assert GOOD not in capsys.readouterr().out
    assert run(["password", "list", "--state", str(tmp_path)]) == 0
    assert capsys.readouterr().out == "operator: not set\nviewer: set\n"
    assert run(["password", "remove", "--role", "viewer", "--state", str(tmp_path)]) == 0
    assert Passwords(tmp_path).role_of(GOOD) is None


@pytest.mark.parametrize(
    ("arguments", "text", "code", "message"),
    [
        (["set"], "short\n", 3, "characters"),
        (["set", "--role", "king"], GOOD, 3, "not a role"),
        (["remove"], "", 6, "no password"),
    ],
)
def test_invalid_input_is_reported_with_its_exit_code(
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    arguments: list[str],
    text: str,
    code: int,
    message: str,
) -> None:
    typed(monkeypatch, text)
    assert run(["password", *arguments, "--state", str(tmp_path)]) == code
    assert message in capsys.readouterr().err


def test_a_password_that_is_too_short_need_not_be_typed_twice(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    asked: list[str] = []
    monkeypatch.setattr("sys.stdin.isatty", lambda: True, raising=False)
    monkeypatch.setattr("getpass.getpass", lambda prompt, **_: asked.append(prompt) or "short")
    assert run(["password", "set", "--state", str(tmp_path)]) == 3
    assert len(asked) == 1
    assert "10 to 1024 characters" in capsys.readouterr().err
