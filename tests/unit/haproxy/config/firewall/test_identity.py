"""The checksums by which gateways of different releases compare their policies."""

from __future__ import annotations

import pytest

from nodegate.haproxy.config.firewall.identity import (
    ACCEPTED,
    SENT,
    Comparison,
    PolicyIdentity,
    document_digest,
    recalled_identity,
)

DOCUMENT = {"kind": "evm", "methods": {"eth_call": {"cost": 7, "rate": "5/10s"}}}


def stored_map(identity: PolicyIdentity, current: str, comparison: Comparison = Comparison.VERSION) -> dict:
    return {"evm": current, **identity.map_entries("evm", current, comparison)}


def accepts(receiver: dict, sender: dict) -> bool:
    return f"evm{ACCEPTED}{sender[f'evm{SENT}']}" in receiver


def test_a_documents_digest_never_changes() -> None:
    """Another value would stop forwarding during an upgrade."""
    assert document_digest("evm", DOCUMENT, "0a1b2c3d", ["b", "a"]) == "ae5188d2439e4ba5"


def test_only_the_operators_decisions_count() -> None:
    assert document_digest("evm", {}, "", None) == document_digest("evm", {"kind": "evm"}, "", None)
    variants = [
        ("evm", {}, "", None),
        ("iri", {}, "", None),
        ("evm", DOCUMENT, "", None),
        ("evm", {}, "0a1b2c3d", None),
        ("evm", {}, "", []),
        ("evm", {}, "", ["main"]),
    ]
    assert len({document_digest(*each) for each in variants}) == len(variants)


@pytest.mark.parametrize("document", ["same", "other"])
def test_two_releases_accept_each_other_only_with_the_same_document(document: str) -> None:
    old = stored_map(PolicyIdentity(document="same"), "old 5", Comparison.DOCUMENT)
    new = stored_map(PolicyIdentity(document=document), "new 6", Comparison.DOCUMENT)
    assert accepts(old, new) == accepts(new, old) == (document == "same")


@pytest.mark.parametrize("document", ["same", "other"])
def test_an_upgraded_gateway_accepts_a_peer_that_has_not_noticed_the_upgrade(document: str) -> None:
    old = stored_map(PolicyIdentity(document="same"), "old 5")
    upgraded = stored_map(recalled_identity(old, "evm", document), "new 6")
    restarted = stored_map(recalled_identity(upgraded, "evm", document), "new 6")
    assert accepts(upgraded, old) == (document == "same")
    assert restarted == upgraded


def test_every_checksum_that_the_previous_daemon_accepted_is_inherited() -> None:
    """Its peers may still send one from the upgrade before."""
    peer = stored_map(PolicyIdentity(document="same"), "oldest 4")
    old = stored_map(recalled_identity(peer, "evm", "same"), "old 5")
    assert accepts(stored_map(recalled_identity(old, "evm", "same"), "new 6"), peer)
