"""Nodes that are named by their address alone, with what stands beside it on the command line."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from nodegate.cli.shared.detection import NamedNode, find_node, with_kinds, with_kinds_in
from nodegate.cli.shared.settings import settings_for
from nodegate.errors import BadDocument
from nodegate.lab.evm.rpc_provider import LabProvider, Terms
from nodegate.lab.lab import Lab
from support import free_port

TYPED = "0123456789abcdef"
KEPT = "fedcba9876543210"


async def test_headers_join_those_of_the_address_and_only_a_key_replaces_its_key(tmp_path: Path) -> None:
    file = tmp_path / "key"
    file.write_text(KEPT)
    async with Lab() as lab:
        (node,) = await lab.start(1, "evm")
        async with LabProvider(node.url, Terms(key=TYPED)) as provider:
            found, _ = await find_node(provider.url, "URL", headers={"X-Team": "blue"})
            assert (found.url, found.key) == (provider.url.replace(TYPED, "{key}"), TYPED)
            assert found.headers == {"X-Team": "blue"}
            provider.terms = Terms(key=KEPT)
            found, _ = await find_node(provider.url.replace(KEPT, TYPED), "URL", key=f"file:{file}")
            assert (found.key, found.secret.value) == (f"file:{file}", KEPT)
        login = node.url.replace("://", "://user:pass@")
        found, _ = await find_node(login, "URL", headers={"X-Team": "blue"})
        assert found.headers == {"Authorization": "Basic {key}", "X-Team": "blue"}
        assert (found.url, found.key) == (node.url, "user:pass")


def test_an_explicit_kind_or_an_invalid_url_skips_detection() -> None:
    typed = ["iri=http://192.0.2.1:14265", "iri=192.0.2.1", "ftp://192.0.2.1"]
    assert with_kinds(typed) == [NamedNode(text) for text in typed]


async def test_only_list_entries_without_a_kind_are_probed_and_all_failures_are_reported() -> None:
    lines = [
        "iri http://192.0.2.1:14265",
        "# http://192.0.2.2",
        "",
        f"http://127.0.0.1:{free_port()}",
        "ftp://x",
    ]
    with pytest.raises(BadDocument) as error:
        await asyncio.to_thread(with_kinds_in, "\n".join(lines), "nodes.txt")
    assert [(fault.file, fault.line) for fault in error.value.faults] == [("nodes.txt", 4), ("nodes.txt", 5)]
    async with Lab() as lab:
        (node,) = await lab.start(1, "evm")
        found = await asyncio.to_thread(
            with_kinds_in, "\n".join([*lines[:3], f'"{node.url}",  # new']), "nodes.txt"
        )
    assert found.splitlines() == [*lines[:3], f"evm {node.url}"]


async def test_a_mistyped_url_gets_its_correction_and_no_guessed_kind() -> None:
    def start(url: str) -> None:
        settings_for(None, {}, nodes=[each.text for each in with_kinds([url])])

    async with Lab() as lab:
        (node,) = await lab.start(1, "rebased")
        for url, expected in (
            (node.url.replace("http", "ws"), f"HTTP URL, such as {node.url} "),
            (node.url.replace("http", "rebased=ws"), f"HTTP URL, such as {node.url} "),
            (node.url.replace("http", "https"), f"try {node.url}."),
            (f"http://127.0.0.1:{free_port()}", "check that the node runs"),
        ):
            with pytest.raises(BadDocument) as error:
                await asyncio.to_thread(start, url)
            assert expected in str(error.value)
            assert "iri" not in str(error.value)
