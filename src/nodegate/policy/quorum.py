"""Decides which methods are read from several nodes and compared when a client's API key demands quorum reads.
Pure."""

from __future__ import annotations

from fnmatch import fnmatchcase
from functools import cache

from nodegate.base.chains import chain_folders, facts_of
from nodegate.policy.values import Method


@cache
def _node_specific() -> list[str]:
    """Patterns for the methods on which healthy nodes disagree: they describe the node, its head or its mempool, or they
    are estimates. Those of all chains apply to every pool, because a kind file may copy any chain's API."""
    return [each for kind in chain_folders() for each in facts_of(kind, "node_specific", list[str], [])]


def is_comparable(name: str, method: Method) -> bool:
    """True if a method is suitable for quorum reads: its calls are safe to send to several nodes, and healthy nodes
    return equal results."""
    is_specific = any(fnmatchcase(name, pattern) for pattern in _node_specific())
    return method.idempotent and not method.subscription and not is_specific
