"""Advice for the owner of an IOTA Rebased node whose indexes of current state are incomplete. Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from nodegate.health.formats import parse_version
from nodegate.model import INDEXES_FEATURE

_INCOMPLETE: Final = (
    "Such a node omits the coins, objects, stakes and dynamic fields that have not changed since its snapshot, "
    "so wallets would see a balance that is too low, or 0. The gateway sends these calls to nodes with a complete "
    "index; if the pool has none, it refuses them."
)
_REMEDY: Final = (
    "Upgrade to iota-node 1.36 or newer, which builds the index from the node's objects. To have such a node build it "
    "again, stop it and delete the folder `rpc_indexes` in its database."
)


def snapshot_advice(version: str | None) -> tuple[str, ...]:
    """Return the warning for an operator who restores this version of iota-node from a snapshot; none unless the version
    is known to leave the state index incomplete."""
    parsed = parse_version(version or "")
    if parsed is None or parsed[0] >= (1, 36):
        return ()
    return (
        f"iota-node {version} has an incomplete state index after it has restored a snapshot.",
        _INCOMPLETE,
        "Upgrade to iota-node 1.36 or newer.",
    )


def state_index_advice(has_state_index: bool | None, features: Collection[str] | None) -> tuple[str, ...]:
    """Return lines that explain a node's incomplete state index and its remedy; none unless the index is known to be
    incomplete."""
    if has_state_index is not False:
        return ()
    if features is not None and INDEXES_FEATURE not in features:
        return (
            "The node has no indexes, so calls for balances, coins and stakes fail unless another node serves them.",
            "Upgrade to iota-node 1.36 or newer, which has them unless fullnode.yaml has `enable-jsonrpc-api: false`.",
        )
    return (
        "The node's state index is incomplete, as after a version before 1.36 has restored a snapshot.",
        _INCOMPLETE,
        _REMEDY,
    )
