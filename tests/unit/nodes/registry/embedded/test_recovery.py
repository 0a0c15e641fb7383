"""The embedded registry's copy, and what a file that lacks nodes may not do."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path

import pytest

from contract.registry_contract import FixedClock, a_node
from nodegate.errors import Conflict, NotFound, Unavailable
from nodegate.model import Intent, Inventory, Node, Source
from nodegate.nodes.registry.embedded.recovery import RecoverableRegistry
from nodegate.nodes.registry.embedded.registry import SqliteRegistry
from nodegate.store.database_file import backup_of
from support import until

Opener = Callable[[], RecoverableRegistry]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "registry.db"


@pytest.fixture
async def opener(path: Path) -> AsyncIterator[Opener]:
    opened: list[RecoverableRegistry] = []

    def open_() -> RecoverableRegistry:
        opened.append(RecoverableRegistry(path, FixedClock()))
        return opened[-1]

    yield open_
    for registry in opened:
        await registry.close()


def lose(path: Path) -> None:
    path.unlink()


def overwrite(path: Path, content: bytes) -> None:
    path.write_bytes(content)


def content(path: Path) -> bytes:
    return path.read_bytes()


async def filled(opener: Opener, *nodes: Node) -> tuple[Node, ...]:
    """A run that put these nodes and ended in order."""
    registry = opener()
    await registry.read()
    put = tuple([await registry.put(node) for node in nodes])
    await registry.read()
    await registry.close()
    return put


def ids(inventory: Inventory) -> list[str]:
    return [node.id for node in inventory.nodes]


def lost(inventory: Inventory) -> tuple[str, ...]:
    return inventory.loss.nodes if inventory.loss is not None else ()


async def test_the_copy_is_the_registry_as_it_was_after_the_latest_change(opener: Opener, path: Path) -> None:
    registry = opener()
    await registry.read()
    put = await registry.put(a_node())
    await registry.read()

    async def copied() -> bool:
        copy = SqliteRegistry(backup_of(path), FixedClock())
        try:
            return (await copy.read()).nodes == (put,)
        finally:
            await copy.close()

    await until(backup_of(path).exists, what="there is a copy")
    await until(copied, what="it has the node")
    assert backup_of(path).stat().st_mode & 0o777 == 0o600


async def test_a_damaged_file_does_not_replace_its_copy_and_the_copy_is_named(
    opener: Opener, path: Path
) -> None:
    await filled(opener, a_node())
    whole = content(backup_of(path))
    overwrite(path, b"no database\n" * 1000)
    registry = opener()
    with pytest.raises(Unavailable) as raised:
        await registry.read()
    assert f"cp {backup_of(path)} {path}" in str(raised.value)
    await registry.close()
    assert content(backup_of(path)) == whole
    shutil.copyfile(backup_of(path), path)
    assert ids(await opener().read()) == ["n1"]


async def test_a_first_start_has_lost_nothing(opener: Opener) -> None:
    found = await opener().read()
    assert (found.nodes, found.loss) == ((), None)


async def test_nodes_of_a_moved_file_are_retained_across_restarts_until_confirmed(
    opener: Opener, path: Path
) -> None:
    a, b = await filled(opener, a_node("a"), a_node("b", intent=Intent.DRAIN))
    lose(path)
    kept = (replace(a, version=0), replace(b, version=0))
    for _ in range(3):
        registry = opener()
        found = await registry.read()
        assert (found.nodes, lost(found)) == (kept, ("a", "b"))
        assert found.loss is not None
        assert "`nodegate registry restore`" in found.loss.text
        await registry.close()
    registry = opener()
    await registry.read()
    assert await registry.confirm() == ("a", "b")
    assert await registry.confirm() == ()
    assert ((await registry.read()).nodes, (await registry.read()).loss) == ((), None)
    await registry.close()
    assert ids(await opener().read()) == []
    assert (path.parent / "confirmed-registry.db").exists()


async def test_lost_nodes_are_restored_as_they_were(opener: Opener, path: Path) -> None:
    await filled(opener, a_node("a", weight=7), a_node("b", intent=Intent.DRAIN))
    lose(path)
    registry = opener()
    index = (await registry.read()).index
    assert await registry.restore() == ("a", "b")
    assert await registry.changed(index) > index
    found = await registry.read()
    assert found.loss is None
    assert [(node.weight, node.intent) for node in found.nodes] == [(7, Intent.SERVE), (100, Intent.DRAIN)]
    assert min(node.version for node in found.nodes) > 0
    assert not (path.parent / "lost-registry.db").exists()


async def test_intentional_deletions_are_not_a_loss(opener: Opener) -> None:
    put = await filled(opener, *(a_node(f"n{number}") for number in range(5)))
    registry = opener()
    await registry.read()
    await registry.delete(put[0].id, put[0].version)
    assert lost(await registry.read()) == ()
    for node in put[1:]:
        await registry.delete(node.id, node.version)
    found = await registry.read()
    assert (found.nodes, found.loss) == ((), None)
    await registry.close()
    assert (await opener().read()).nodes == ()


async def test_lost_nodes_obey_every_order_and_do_not_return_after_it(opener: Opener, path: Path) -> None:
    await filled(opener, *(a_node(name) for name in ("a", "b", "c")))
    lose(path)
    registry = opener()
    a, b, _ = (await registry.read()).nodes
    drained = await registry.put(replace(a, intent=Intent.DRAIN))
    assert lost(await registry.read()) == ("b", "c")
    await registry.delete("a", drained.version)
    with pytest.raises(Conflict):
        await registry.delete("b", 7)
    await registry.delete("b", b.version)
    with pytest.raises(NotFound):
        await registry.delete("b", b.version)
    for _ in range(2):
        found = await registry.read()
        assert (ids(found), lost(found)) == (["c"], ("c",))
        await registry.close()
        registry = opener()


async def test_an_old_copy_that_replaces_the_file_does_not_remove_newer_nodes(
    opener: Opener, path: Path
) -> None:
    await filled(opener, a_node("old"))
    old = content(path)
    registry = opener()
    await registry.read()
    await registry.put(a_node("new"))
    await registry.read()
    overwrite(path, old)  # while it runs
    found = await registry.read()
    assert (ids(found), lost(found)) == (["new", "old"], ("new",))
    for number in range(5):  # more writes than the former file had: it is still another history
        await registry.put(a_node(f"later{number}"))
    await registry.read()
    await registry.close()
    assert lost(await opener().read()) == ("new",)


async def test_intents_of_declared_nodes_count_as_lost_unless_they_are_the_default(
    opener: Opener, path: Path
) -> None:
    drained = a_node("drained", source=Source.FILE, intent=Intent.DRAIN)
    await filled(opener, drained, a_node("serving", source=Source.FILE))
    lose(path)
    assert lost(await opener().read()) == ("drained",)


async def test_a_damaged_backup_is_logged_and_ignored(
    opener: Opener, path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    await filled(opener, a_node())
    overwrite(backup_of(path), b"no database\n" * 1000)
    found = await opener().read()
    assert (ids(found), lost(found)) == (["n1"], ())
    assert "is damaged" in caplog.text


async def test_a_registry_is_copied_after_changes_and_not_after_looks(opener: Opener, path: Path) -> None:
    registry = opener()
    copies = set()
    for change in (True, False, True, False):
        if change:
            await registry.put(a_node(f"n{len(copies)}"))
        await registry.read()
        await registry._saver.finish()
        copies.add(backup_of(path).stat().st_mtime_ns)
    assert len(copies) == 2
