"""What scaling remembers is on disk before anything is done because of it, and a damaged file is never "nothing"."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.base.files import kept
from nodegate.daemon.scaling.scaler import LedgerFile
from nodegate.errors import BadDocument, Unavailable
from nodegate.model import Instant
from nodegate.planner.scaling.values import Ledger, ManagedNode

OWN = ManagedNode(id="main-auto-abc123", kind="iri", started_at=Instant(1), at=Instant(1))


async def test_a_node_is_remembered_by_the_next_daemon_until_it_is_forgotten(tmp_path: Path) -> None:
    book = LedgerFile(tmp_path / "scaling.json")
    await book.load()
    assert book.ledger("main") == Ledger()
    await book.save_own("main", OWN)
    later = LedgerFile(tmp_path / "scaling.json")
    await later.load()
    assert later.ledger("main").own == {OWN.id: OWN}
    await later.save("main", Ledger())
    last = LedgerFile(tmp_path / "scaling.json")
    await last.load()
    assert last.ledger("main").own == {}
    assert (tmp_path / "scaling.json").stat().st_mode & 0o777 == 0o600


async def test_a_file_that_has_only_been_read_is_repaired(tmp_path: Path) -> None:
    file = tmp_path / "scaling.json"
    await LedgerFile(file).save_own("main", OWN)
    kept.release(file)  # as after a restart
    await LedgerFile(file).load()
    file.write_text("damaged")
    assert kept.restore(tmp_path) == {file: None}


async def test_a_damaged_file_stops_scaling(tmp_path: Path) -> None:
    (tmp_path / "scaling.json").write_text("{}")
    with pytest.raises(BadDocument, match="stop the nodes it named by hand"):
        await LedgerFile(tmp_path / "scaling.json").load()


async def test_a_failed_write_leaves_the_ledger_unchanged(tmp_path: Path) -> None:
    book = LedgerFile(tmp_path / "nowhere" / "scaling.json")
    await book.load()
    with pytest.raises(Unavailable, match="cannot be written"):
        await book.save_own("main", OWN)
    assert book.ledger("main") == Ledger()
