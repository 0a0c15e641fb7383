"""Writes registered nodes to the registry, by compare-and-set like an operator's commands."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from nodegate.base.net.addresses import limit_key_of, url_host_port
from nodegate.errors import BadDocument, Conflict, NotFound
from nodegate.model import OWNER_LABEL, Intent, Inventory, Node, Ownership, Provider
from nodegate.model.access import operator_override, stopped_by_operator
from nodegate.model.companions import LABEL as GRPC_LABEL
from nodegate.nodes.records.node import new_node
from nodegate.nodes.records.pools import conflicts
from nodegate.ports import Registry
from nodegate.settings.companions import companion_pools
from nodegate.settings.labels import MAX_LABELS
from nodegate.settings.nodes import default_id
from nodegate.settings.sections import Settings
from nodegate.web.api.intents import MAX_ATTEMPTS, write_with_retry
from nodegate.web.portal.gateways import HEADERS
from nodegate.web.portal.records import Grant, Registration


@dataclass
class Nodes:
    """Registry writes. Methods raise Unavailable if it is unreachable, Conflict if other writers win every attempt."""

    registry: Registry
    settings: Settings

    async def join(
        self, registration: Registration, weight: int, owner: str, grpc_port: int | None = None
    ) -> Node:
        """Add the node to the registry, or return the existing one. Raises BadDocument if it does not fit its pool."""
        labels = {OWNER_LABEL: owner} | ({} if grpc_port is None else {GRPC_LABEL: str(grpc_port)})
        for _ in range(MAX_ATTEMPTS):
            inventory = await self.registry.read()
            names = {node.id: node for node in inventory.nodes}
            for name in _ids(registration):
                existing = names.get(name)
                if existing is None:
                    node = self._new(registration, name, weight, labels, inventory)
                    try:
                        return await self.registry.put(node)
                    except Conflict:
                        break  # the id was taken concurrently: retry
                if (existing.url, existing.address) == (registration.url, registration.address):
                    if existing.intent is Intent.REMOVE:
                        raise Conflict(f"the former node {existing.id!r} is still being removed")
                    if registration.grant is None:
                        return existing
                    return await self.change(name, partial(_granted, grant=registration.grant))
        raise Conflict("too many concurrent changes to the registry")

    async def change(self, node_id: str, revise: Callable[[Node], Node]) -> Node:
        """Change the node's record. Raises NotFound when there is none."""

        async def write(node: Node, inventory: Inventory) -> Node:
            revised = revise(node)
            if revised == node:
                return node
            return await self.registry.put(revised)

        return await write_with_retry(self.registry, node_id, write)

    async def add_label(self, node_id: str, name: str, value: str) -> None:
        """Add a label to the node, unless it has that label already or has `MAX_LABELS`. An operator's labels are never
        changed."""

        def labelled(node: Node) -> Node:
            if len(node.labels) >= MAX_LABELS:
                return node
            return replace(node, labels={name: value, **node.labels})

        await self.change(node_id, labelled)

    async def remove(self, node_id: str | None, *, by_owner: bool = False) -> None:
        """Drain and remove the node; does nothing when it is gone already."""
        if node_id is not None:
            with suppress(NotFound):
                await self.change(node_id, partial(replace, intent=Intent.REMOVE, by_owner=by_owner))

    async def decided_by_operator(self, registration: Registration) -> str:
        """Describe how an operator has overridden a registered node, such as by draining it or changing its weight; ""
        if none has."""
        if registration.node_id is None:
            return ""
        nodes = {node.id: node for node in (await self.registry.read()).nodes}
        return operator_override(nodes.get(registration.node_id), registration.weight)

    async def drained_at(self, registration: Registration) -> str:
        """Return a message if an operator has drained, or is removing, a node at the registration's IP address;
        otherwise ""."""
        nodes = (await self.registry.read()).nodes
        near = (
            node for node in nodes if node.address and limit_key_of(node.address) == registration.counted_as
        )
        if any(map(stopped_by_operator, near)):
            return "an operator has drained a node at this address"
        return ""

    async def is_foreign(self, registration: Registration) -> bool:
        """True if a node that the portal did not add has the registration's host and port."""
        endpoint = url_host_port(registration.url)
        endpoints = (endpoint, (registration.address, endpoint[1]))
        nodes = (await self.registry.read()).nodes
        return any(node.address is None and url_host_port(node.url) in endpoints for node in nodes)

    def _new(
        self,
        registration: Registration,
        name: str,
        weight: int,
        labels: Mapping[str, str],
        inventory: Inventory,
    ) -> Node:
        # A pool with the setting `grpc` has a derived pool for its gRPC traffic. Put a gRPC-only node into the original
        # pool, not the derived one, so that it stops serving if that setting is turned off.
        primaries = {companion: pool for pool, companion in companion_pools(self.settings).items()}
        fields = {
            "id": name,
            "url": registration.url,
            "kind": registration.kind,
            "pool": primaries.get(registration.pool, registration.pool),
            "weight": weight,
            "address": registration.address,
            "labels": dict(labels),
        }
        node = new_node(fields, file="registration")
        if (fault := conflicts(node, inventory, self.settings, file="registration")) is not None:
            raise BadDocument([fault])
        if registration.grant is None:
            return node
        return _granted(node, registration.grant)


def _granted(node: Node, grant: Grant) -> Node:
    """Return the record for a node that is a volunteer's own nodegate: with the API key and call rate from `grant`, the
    headers for such a gateway, and third-party ownership.

    The ownership is explicit, so that the node stays untrusted if it loses its pinned IP address.
    """
    return with_key(replace(node, headers=HEADERS, ownership=Ownership.THIRD_PARTY), grant)


def with_key(node: Node, grant: Grant) -> Node:
    provider = replace(node.provider or Provider(), requests_per_second=grant.capacity)
    return replace(node, key=grant.secret, provider=provider)


def _ids(registration: Registration) -> tuple[str, str]:
    """The node's preferred id, and the one used when that is taken."""
    name = default_id(registration.url)
    return name, f"{name[:54]}-{registration.id[:8]}"
