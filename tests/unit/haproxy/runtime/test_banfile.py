"""Bans on disk."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from nodegate.haproxy.runtime.firewall import BanFile
from nodegate.haproxy.runtime.tables import Ban
from nodegate.model import Instant

NOW = Instant(1000.0)


def ban(client: str, until: float = 2000.0, *, automatic: bool = False, node: str | None = None) -> Ban:
    return Ban(client=client, until=Instant(until), automatic=automatic, node=node)


async def opened(file: Path) -> BanFile:
    book = BanFile(file)
    await book.load()
    return book


async def test_bans_come_back_as_they_were_and_ended_ones_do_not(tmp_path: Path) -> None:
    book = await opened(tmp_path / "bans.json")
    bans = (ban("192.0.2.1", node="n1"), ban("2001:db8::", automatic=True))
    book.learn([*bans, ban("192.0.2.2", until=999.0)], ())
    await book.save(NOW)
    assert (await opened(tmp_path / "bans.json")).bans(NOW) == bans
    assert book.bans(Instant(2000.0)) == ()


async def test_the_file_adds_the_requesting_node_to_a_ban_that_haproxy_lists(tmp_path: Path) -> None:
    book = await opened(tmp_path / "bans.json")
    book.put(ban("192.0.2.1", node="n1"))
    book.put(ban("192.0.2.2"))
    listed = (ban("192.0.2.1", until=2001.0), ban("192.0.2.2"), ban("192.0.2.3"))
    assert [each.node for each in book.with_nodes(listed, NOW)] == ["n1", None, None]
    assert book.with_nodes([ban("192.0.2.1", automatic=True)], NOW)[0].node is None
    assert book.with_nodes(listed, Instant(2000.5))[0].node is None


async def test_a_haproxy_that_knows_nothing_lifts_nothing_and_a_lifted_ban_is_forgotten(
    tmp_path: Path,
) -> None:
    book = await opened(tmp_path / "bans.json")
    book.put(ban("192.0.2.1"))
    book.put(ban("192.0.2.2"))
    book.learn((), ())
    assert len(book.bans(NOW)) == 2
    book.learn((), {"192.0.2.1"})
    await book.save(NOW, at_once=True)
    assert (await opened(tmp_path / "bans.json")).bans(NOW) == (ban("192.0.2.2"),)


async def test_unchanged_bans_are_not_rewritten(tmp_path: Path) -> None:
    file = tmp_path / "bans.json"
    book = await opened(file)
    book.put(ban("192.0.2.1"))
    await book.save(NOW, at_once=True)
    file.unlink()
    book.learn([ban("192.0.2.1")], ())
    await book.save(NOW, at_once=True)
    assert not file.exists()


async def test_a_failed_write_is_reported_and_retried(tmp_path: Path) -> None:
    folder = tmp_path / "state"
    book = await opened(folder / "bans.json")
    book.put(ban("192.0.2.1"))
    await book.save(NOW, at_once=True)
    assert book.fault is not None
    assert "bans would be lost with HAProxy" in book.fault
    folder.mkdir()
    await book.save(NOW, at_once=True)
    assert book.fault is None
    assert json.loads((folder / "bans.json").read_text())["bans"][0]["client"] == "192.0.2.1"


@pytest.mark.parametrize("text", ["{", "[]", '{"bans": [{"client": "192.0.2.1"}]}', '{"bans": 1}', "\0"])
async def test_a_damaged_file_is_put_aside(tmp_path: Path, text: str) -> None:
    file = tmp_path / "bans.json"
    file.write_text(text)
    assert (await opened(file)).bans(NOW) == ()
    assert os.listdir(tmp_path) == ["bans.json.damaged-1"]
    assert (tmp_path / "bans.json.damaged-1").read_text() == text
