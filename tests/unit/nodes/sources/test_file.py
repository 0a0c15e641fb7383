"""Nodes from a file that changes."""

from __future__ import annotations

from contextlib import aclosing
from pathlib import Path

import pytest

from nodegate.errors import BadDocument, Unavailable
from nodegate.nodes.sources import file
from nodegate.nodes.sources.file import FileSource
from nodegate.settings.registry import SourceSettings


async def test_a_changed_file_is_reread_once_it_is_stable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file, "POLL_INTERVAL", 0.02)
    path = tmp_path / "my nodes.txt"
    source = FileSource(SourceSettings(url=f"file://{tmp_path}/my%20nodes.txt", kind="evm", pool="p"))
    with pytest.raises(Unavailable, match="No such file"):
        await anext(source.lists())
    path.write_text("http://192.0.2.1:1\n")
    async with aclosing(source.lists()) as lists:
        (first,) = await anext(lists)
        assert (first["url"], first["kind"], first["pool"]) == ("http://192.0.2.1:1", "evm", "p")
        assert await anext(lists) == (first,)
        path.write_text("http://192.0.2.1:1\nhttp://192.0.2.2:1\n")
        assert len(await anext(lists)) == 2
        path.write_text("http://192.0.2.1:1\nhttp://192.0.2.2:1 half of")
        with pytest.raises(BadDocument, match=r"my nodes\.txt:2"):
            await anext(lists)


async def test_a_source_can_choose_a_block(tmp_path: Path) -> None:
    (tmp_path / "f").write_text("upstream a { server 192.0.2.1:1; } upstream b { server 192.0.2.2:1; }")
    source = FileSource(SourceSettings(url=f"file://{tmp_path}/f", kind="evm", block="b"))
    async with aclosing(source.lists()) as lists:
        assert [node["url"] for node in await anext(lists)] == ["http://192.0.2.2:1"]


@pytest.fixture
def watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[Path, FileSource]:
    monkeypatch.setattr(file, "POLL_INTERVAL", 0.02)
    path = tmp_path / "gateway.yaml"
    return path, FileSource(SourceSettings(url=f"file://{path}"))


def erpc(*endpoints: str) -> str:
    return "projects:\n- upstreams:\n" + "".join(f"  - endpoint: {each}\n" for each in endpoints)


async def test_neither_variables_nor_includes_are_resolved(
    watched: tuple[Path, FileSource], monkeypatch: pytest.MonkeyPatch
) -> None:
    path, source = watched
    monkeypatch.setenv("PRIVATE", "horse")
    path.write_text(erpc("http://${PRIVATE}.example.org", "http://me:${PRIVATE}@example.org"))
    with pytest.raises(BadDocument, match="only `nodegate nodes import` resolves PRIVATE"):
        await anext(source.lists())
    path.with_name("other.yaml").write_text(erpc("http://a:1"))
    path.write_text("cluster: {include: other.yaml}")
    with pytest.raises(BadDocument, match=r"one by one: other\.yaml"):
        await anext(source.lists())


async def test_a_node_is_not_removed_because_its_entry_has_become_unusable(
    watched: tuple[Path, FileSource],
) -> None:
    path, source = watched
    path.write_text(erpc("http://a:1", "http://b:1", "alchemy://abc"))
    assert len(await anext(source.lists())) == 2
    path.write_text(erpc("http://a:1", "${URL}", "alchemy://abc"))
    for _ in range(2):
        with pytest.raises(Unavailable, match=r"would remove b-1; .* URL: the upstream in line 4"):
            await anext(source.lists())
    path.write_text(erpc("http://a:1", "alchemy://abc"))
    assert len(await anext(source.lists())) == 1


async def test_a_list_is_followed_while_its_websocket_addresses_change(
    watched: tuple[Path, FileSource],
) -> None:
    path, source = watched
    path.write_text("- {kind: evm, rpc: ['http://a:1', 'http://b:1']}")
    assert len(await anext(source.lists())) == 2
    path.write_text("- {kind: evm, rpc: ['http://a:1', 'http://c:1', 'ws://c:2']}")
    assert [node["url"] for node in await anext(source.lists())] == ["http://a:1", "http://c:1"]
