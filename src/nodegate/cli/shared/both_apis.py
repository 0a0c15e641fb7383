"""Adds gRPC to the settings that `init` and `setup` write, so that one pool serves both JSON-RPC and gRPC of IOTA
nodes. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.base.chains import COMPANION_KIND, PRIMARY_KIND
from nodegate.base.net.addresses import url_host_port
from nodegate.cli.shared.detection import NamedNode
from nodegate.model.companions import LABEL
from nodegate.settings.nodes import NodeSettings
from nodegate.settings.sections import Settings


def split_grpc_only(nodes: Sequence[NamedNode]) -> tuple[list[NamedNode], list[NamedNode]]:
    """Split `nodes` into two lists. The second has the gRPC URLs that can join the pool of a JSON-RPC node on the same
    chain. The first has all other nodes."""
    chains = {node.chain for node in nodes if node.kind == PRIMARY_KIND and node.chain is not None}
    joining = [node for node in nodes if node.kind == COMPANION_KIND and node.chain in chains]
    return [node for node in nodes if node not in joining], joining


def with_grpc(settings: Settings, named: Sequence[NamedNode], grpc_only: Sequence[NamedNode]) -> Settings:
    """Return `settings` with gRPC enabled for the nodes that have it, and for their pools.

    `named` has the detection result for each node of `settings`, in the same order. Each URL in `grpc_only` is added as
    a node, unless it is the detected gRPC port of a node in `named`.
    """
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
