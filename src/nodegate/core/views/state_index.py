"""Advice for the owner of an IOTA Rebased node whose indexes of current state are incomplete. Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from nodegate.common.model import INDEXES_FEATURE

_INCOMPLETE: Final = (
    "Such a node omits the coins, objects, stakes and dynamic fields that have not changed since its snapshot, "
    "so wallets would see a balance that is too low, or 0. The gateway sends these calls to nodes with a complete "
    "index; if the pool has none, clients get the wrong results."
)
_REMEDY: Final = (
    "To get a complete index, sync from genesis into an empty database (pruning may stay on), or restore a RocksDB "
    "snapshot that has complete indexes: `iota-tool download-db-snapshot`, without --skip-indexes."
)

SNAPSHOT_ADVICE: Final = (
    "node.snapshot restores a formal snapshot, after which iota-node (at least up to 1.26) has an incomplete state index.",
    _INCOMPLETE,
    _REMEDY,
    "Without node.snapshot, a new node syncs from genesis. `nodegate check URL` tests a running one.",
)
"""The warning for an operator who provisions IOTA Rebased nodes from a snapshot, which leaves their state index
incomplete."""


def state_index_advice(has_state_index: bool | None, features: Collection[str] | None) -> tuple[str, ...]:
    """Return lines that explain a node's incomplete state index and its remedy; none unless the index is known to be
    incomplete."""
    if has_state_index is not False:
        return ()
    if features is not None and INDEXES_FEATURE not in features:
        return (
            "The node has no indexes, so calls for balances, coins and stakes fail unless another node serves them.",
            "It needs `enable-index-processing: true` in fullnode.yaml, but that alone indexes only later changes.",
            _REMEDY,
        )
    return (
        "The node's state index is incomplete, as after a restore from a formal snapshot.",
        _INCOMPLETE,
        _REMEDY,
    )
