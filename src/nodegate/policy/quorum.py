"""Decides which methods are read from several nodes and compared when a client's API key demands quorum reads.
Pure."""

from __future__ import annotations

from fnmatch import fnmatchcase

from nodegate.base.chains import of_all_chains
from nodegate.policy.values import Method


def is_comparable(name: str, method: Method) -> bool:
    """True if a method is suitable for quorum reads: its calls are safe to send to several nodes, and healthy nodes
    return equal results. A chain lists the others as `node_specific`: they describe the node, its head or its mempool,
    or they are estimates."""
    is_specific = any(fnmatchcase(name, pattern) for pattern in of_all_chains("node_specific"))
    return method.idempotent and not method.subscription and not is_specific
