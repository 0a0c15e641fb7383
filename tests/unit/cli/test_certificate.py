"""What `nodegate certificate` says; how certificates come is tested with the host's tools."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from nodegate.model import Instant
from support.daemon.daemon_double import Command


@pytest.mark.parametrize(
    ("ends", "words"), [(None, ""), (Instant(86_400.0), ", which is valid until 1970-01-02T00:00:00.000Z")]
)
def test_the_certificates_validity_period_is_printed(
    ends: Instant | None, words: str, command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    places: list[Any] = []

    def take(_: object, place: Any, **__: object) -> Instant | None:
        places.append((place.config, place.state))
        return ends

    module = import_module("nodegate.cli.certificate")
    monkeypatch.setattr(module, "request", take)
    monkeypatch.setattr(module, "install_own", take)
    said = f"the gateway serves with this certificate within 10 seconds{words}\n"
    assert command("certificate", "get", "a.example", "--state", str(tmp_path)).out == said
    assert command("certificate", "install", "own.pem", "-c", "own.toml").out == said
    assert places[0] == (Path("/etc/nodegate/nodegate.toml"), tmp_path)
    assert (places[1][0], places[1][1].name) == (Path("own.toml"), "nodegate")
