"""Which state directories count as having had the cluster's state."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import AsyncMock

from nodegate.daemon.cluster.first_sync import FirstSync
from nodegate.errors import Unavailable
from nodegate.settings.registry import RegistrySettings
from nodegate.store.migrations import migrate_files

CONSUL, KUBERNETES = (
    RegistrySettings(url=(url,)) for url in ("consul://127.0.0.1:8500", "kubernetes://chain")
)


def leave_files(directory: Path) -> None:
    for name in ("cluster.json", "inventory.json"):
        (directory / name).touch()


async def test_a_restart_does_not_end_the_wait_but_a_complete_read_does(tmp_path: Path) -> None:
    first = FirstSync(tmp_path, KUBERNETES)
    await first.save()
    await first.attempt(AsyncMock(side_effect=Unavailable("no API keys")))
    leave_files(tmp_path)
    migrate_files(tmp_path)
    assert "no API keys" in (first.fault or "")
    assert not FirstSync(tmp_path, KUBERNETES).done
    await first.attempt(AsyncMock())
    assert FirstSync(tmp_path, KUBERNETES).done
    assert not FirstSync(tmp_path, CONSUL).done


def test_an_upgraded_gateway_has_the_state_of_its_former_registry(tmp_path: Path) -> None:
    leave_files(tmp_path)
    migrate_files(tmp_path)
    assert FirstSync(tmp_path, CONSUL).done
    assert not FirstSync(tmp_path, KUBERNETES).done


async def test_only_a_gateway_that_has_served_from_another_registry_has_moved(tmp_path: Path) -> None:
    assert not FirstSync(tmp_path, CONSUL).has_moved
    (tmp_path / "registry.db").touch()
    assert FirstSync(tmp_path, CONSUL).has_moved
    await FirstSync(tmp_path, KUBERNETES).save()
    assert not FirstSync(tmp_path, CONSUL).has_moved
    await FirstSync(tmp_path, KUBERNETES).finish()
    assert FirstSync(tmp_path, CONSUL).has_moved
    assert not FirstSync(tmp_path, KUBERNETES).has_moved
