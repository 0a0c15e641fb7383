"""Arranges the settings that `init` and `setup` write, so that one pool serves IOTA's JSON-RPC and gRPC APIs. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.cli.common.detection import NamedNode
from nodegate.common.addresses import url_host_port
from nodegate.common.model.companions import COMPANION_KIND, LABEL, PRIMARY_KIND
from nodegate.common.settings import NodeSettings, Settings


def split_grpc_only(nodes: Sequence[NamedNode]) -> tuple[list[NamedNode], list[NamedNode]]:
    """Split off the gRPC URLs that need no pool of their own, because another node has JSON-RPC for their chain."""
    chains = {node.chain for node in nodes if node.kind == PRIMARY_KIND and node.chain is not None}
    joining = [node for node in nodes if node.kind == COMPANION_KIND and node.chain in chains]
    return [node for node in nodes if node not in joining], joining


def with_grpc(settings: Settings, named: Sequence[NamedNode], grpc_only: Sequence[NamedNode]) -> Settings:
    """Add the gRPC endpoints to `settings`, whose nodes correspond to `named`, in order. A URL in `grpc_only` adds no
    node if it was already detected as a named node's gRPC port."""
    nodes = []
    pools = dict(settings.pools)
    pool_of_chain = {}
    found = set()
    for node, each in zip(settings.nodes, named, strict=True):
        if node.kind == PRIMARY_KIND:
            pool_of_chain[each.chain] = node.pool
        if each.grpc_port is None:
            nodes.append(node)
            continue
        found.add((url_host_port(node.url)[0], each.grpc_port))
        nodes.append(node.model_copy(update={"labels": {LABEL: str(each.grpc_port)}}))
    for each in grpc_only:
        node = NodeSettings(
            url=each.text.partition("=")[2], kind=COMPANION_KIND, pool=pool_of_chain[each.chain]
        )
        if url_host_port(node.url) not in found:
            nodes.append(node)
    for node in nodes:
        if LABEL in node.labels or (node.kind == COMPANION_KIND and node.pool in pool_of_chain.values()):
            pools[node.pool] = settings.pool(node.pool).model_copy(update={"grpc": True})
    return settings.model_copy(update={"nodes": tuple(nodes), "pools": pools})
