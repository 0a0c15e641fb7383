"""Decides which methods are read from several nodes and compared when a client's API key demands quorum reads.
Pure."""

from __future__ import annotations

from fnmatch import fnmatchcase

from nodegate.policy.values import Method

NODE_SPECIFIC = (
    "web3_*", "net_*", "txpool_*", "admin_*", "parity_pending*", "hardhat_*", "rpc.discover",
    "eth_blockNumber", "eth_syncing", "eth_protocolVersion", "eth_accounts", "eth_config", "eth_capabilities",
    "eth_gasPrice", "eth_maxPriorityFeePerGas", "eth_*[bB]aseFee", "eth_feeHistory",
    "eth_estimateGas", "eth_createAccessList", "eth_fillTransaction",
    "iota_getLatestCheckpointSequenceNumber", "iota_getTotalTransactionBlocks", "iota_isTransactionIndexedOnNode",
)  # fmt: skip
"""Methods on which healthy nodes disagree: they describe the node, its head or its mempool, or they are estimates."""


def is_comparable(name: str, method: Method) -> bool:
    """True if a method is suitable for quorum reads: its calls are safe to send to several nodes, and healthy nodes
    return equal results."""
    is_specific = any(fnmatchcase(name, pattern) for pattern in NODE_SPECIFIC)
    return method.idempotent and not method.subscription and not is_specific
