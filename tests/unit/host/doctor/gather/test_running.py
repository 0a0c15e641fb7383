"""The ports that are read from the audited host's own nodegate.toml."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from nodegate.host.doctor.facts import Expect
from nodegate.host.doctor.gather import running

TEXT = '[gateway]\nlisten = ["*:443"]\n'


@pytest.fixture
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    path = tmp_path / "nodegate.toml"
    monkeypatch.setattr(running, "SETTINGS", str(path))
    return path


def found() -> dict[str, object]:
    return running.expected(running.resolved(Expect().script_params()))


def test_the_gateways_port_is_found_however_the_settings_were_saved(settings: Path) -> None:
    for encoding in ("utf-8", "utf-8-sig"):
        settings.write_text(TEXT, encoding)
        assert (found()["client_port"], "unread" in found()) == (443, False)


def test_settings_that_cannot_be_read_are_not_taken_for_none(
    settings: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "unread" not in found()
    settings.write_text("[gateway")
    assert "cannot be understood" in str(found()["unread"])
    settings.write_text(TEXT)
    monkeypatch.setitem(sys.modules, "tomllib", None)  # as in Python 3.10
    assert "needs Python 3.11" in str(found()["unread"])


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to be another user than the file's")
def test_settings_of_another_user_need_root(settings: Path) -> None:
    settings.write_text(TEXT)
    settings.chmod(0o600)
    os.seteuid(65534)
    try:
        assert str(found()["unread"]).startswith("needs root: ")
    finally:
        os.seteuid(0)
