"""Lookup tables over the declared nodes. Each is computed once, and reused for as long as the nodes are unchanged."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property

from nodegate.base.net.addresses import has_final_slash
from nodegate.model import Intent, Node, by_pool
from nodegate.model.lanes import backend_name
from nodegate.model.trust import Trust


class NodeIndex:
    """Groupings and subsets of the declared nodes, computed on first use. Each keeps the nodes' order."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = nodes

    @cached_property
    def pools(self) -> Mapping[str, Sequence[Node]]:
        return by_pool(self.nodes)

    @cached_property
    def by_server(self) -> Mapping[tuple[str, str], Node]:
        """The nodes, by (backend name, server name) in HAProxy. Only each pool's backend for ordinary reads is covered,
        not those of its other lanes."""
        return {(backend_name(node.pool), node.id): node for node in self.nodes}

    @cached_property
    def tiers(self) -> Mapping[tuple[str, int], Sequence[Node]]:
        """The nodes whose intent is to serve, by pool and tier."""
        tiers: dict[tuple[str, int], list[Node]] = {}
        for node in self.nodes:
            if node.intent is Intent.SERVE:
                tiers.setdefault((node.pool, node.tier), []).append(node)
        return tiers

    @cached_property
    def readers(self) -> Mapping[str, Sequence[str]]:
        """By pool, the ids of the nodes that should serve reads: their intent is `serve`, and they are not limited
        to transactions."""
        return {
            pool: [node.id for node in nodes if node.intent is Intent.SERVE and not node.transactions_only]
            for pool, nodes in self.pools.items()
        }

    @cached_property
    def trust(self) -> Mapping[str, Trust]:
        """By pool, which nodes are trusted, and which third parties may vote on the pool's chain, height and data."""
        return {pool: Trust.of(nodes) for pool, nodes in self.pools.items()}

    @cached_property
    def trusted_nodes(self) -> Mapping[str, Sequence[Node]]:
        """By pool, the nodes that no third party runs, whatever their intent."""
        return by_pool(node for node in self.nodes if not node.is_third_party)

    @cached_property
    def providers(self) -> Sequence[Node]:
        """The nodes that belong to a provider, or have provider limits configured."""
        return [node for node in self.nodes if node.provider is not None or node.is_provider]

    @cached_property
    def backups(self) -> Sequence[Node]:
        """The nodes of tier 2 and higher."""
        return [node for node in self.nodes if node.tier > 1]

    @cached_property
    def failing(self) -> Sequence[Node]:
        """The nodes that Consul's own health checks report as failing, if Consul is the registry."""
        return [node for node in self.nodes if node.failing]

    @cached_property
    def with_key_faults(self) -> Sequence[Node]:
        return [node for node in self.nodes if node.secret.fault]

    @cached_property
    def with_final_slash(self) -> Sequence[Node]:
        return [node for node in self.nodes if has_final_slash(node.url)]

    @cached_property
    def leaving(self) -> Sequence[Node]:
        return [node for node in self.nodes if node.intent is Intent.REMOVE]
