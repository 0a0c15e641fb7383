"""Neutron inventory: lists all of a project's resources concurrently, with their dependencies."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any

from nodegate.tools.openstack.cloud import translate_errors
from nodegate.tools.openstack.purgeplan import Key, Kind, Resource

if TYPE_CHECKING:
    from openstack.connection import Connection

INTERFACE_OWNERS = (
    "network:router_interface",
    "network:router_interface_distributed",
    "network:ha_router_replicated_interface",
)
"""Device owners of ports that must be removed through their router; Neutron refuses to delete them directly."""
LOAD_BALANCER_OWNERS = ("Octavia", "neutron:LOADBALANCER", "neutron:LOADBALANCERV2")
PROTECTED_TAG = "protected"
"""The tag that protects a resource from a purge."""

Found = dict[str, list[Any]]
LIST_METHODS: dict[str, str] = {
    Kind.FLOATING_IP: "ips",
    Kind.ROUTER: "routers",
    Kind.TRUNK: "trunks",
    Kind.PORT: "ports",
    Kind.SUBNET: "subnets",
    Kind.NETWORK: "networks",
    Kind.SECURITY_GROUP: "security_groups",
    Kind.RBAC: "rbac_policies",
    Kind.QOS_POLICY: "qos_policies",
    Kind.SUBNET_POOL: "subnet_pools",
    Kind.ADDRESS_SCOPE: "address_scopes",
    Kind.ADDRESS_GROUP: "address_groups",
}
"""The openstacksdk method that lists each kind."""
REFERENCE_ATTRIBUTES = {
    "address_scope_id": Kind.ADDRESS_SCOPE, "floating_network_id": Kind.NETWORK, "network_id": Kind.NETWORK,
    "port_id": Kind.PORT, "qos_policy_id": Kind.QOS_POLICY, "router_id": Kind.ROUTER, "subnet_pool_id": Kind.SUBNET_POOL,
}  # fmt: skip
"""Attributes that refer to a resource's dependencies or parent."""


def resources_of(connection: Connection, project_id: str) -> tuple[Resource, ...]:
    """All of the project's resources. A kind that this cloud does not have is empty; any other failure raises."""
    with translate_errors():
        return tuple(_resources(*_list(connection, project_id)))


def _list(connection: Connection, project_id: str) -> tuple[Found, Found]:
    """The SDK objects by kind, and the port forwardings of each floating IP."""
    from openstack.exceptions import NotFoundException

    network = connection.network

    def list_kind(method: str) -> list[Any]:
        try:
            found = list(getattr(network, method)(project_id=project_id))
        except NotFoundException:  # the extension is not loaded: there is nothing of this kind
            return []
        return [each for each in found if each.project_id == project_id]  # some lists ignore the filter

    def forwardings(floating_ip: Any) -> list[Any]:
        try:
            return list(network.port_forwardings(floating_ip))
        except NotFoundException:
            return []

    with ThreadPoolExecutor(len(LIST_METHODS)) as pool:
        futures = {name: pool.submit(list_kind, method) for name, method in LIST_METHODS.items()}
        items = {name: future.result() for name, future in futures.items()}
        per_ip = {each.id: pool.submit(forwardings, each) for each in items[Kind.FLOATING_IP]}
        return items, {key: each.result() for key, each in per_ip.items()}


def _resources(items: Found, forwardings: Found) -> Iterator[Resource]:
    interfaces: Found = {}  # of each router
    for port in items[Kind.PORT]:
        if port.device_owner in INTERFACE_OWNERS:
            interfaces.setdefault(port.device_id, []).append(port.id)
    builders: dict[str, Callable[[Any], Iterable[Resource]]] = {
        Kind.FLOATING_IP: lambda each: _floating_ip(
            each, forwardings[each.id], interfaces.get(each.router_id, ())
        ),
        Kind.ROUTER: lambda each: _router(each, interfaces.get(each.id, ())),
        Kind.TRUNK: lambda each: [
            _resource(
                Kind.TRUNK, each, uses=_keys(Kind.PORT, [sub["port_id"] for sub in each.sub_ports or ()])
            )
        ],
        Kind.PORT: _port,
        Kind.SUBNET: lambda each: [
            _resource(Kind.SUBNET, each, part_of=(Kind.NETWORK.value, each.network_id), cascades=True)
        ],
        Kind.SECURITY_GROUP: _group,
        Kind.RBAC: _rbac,
    }
    for kind, objects in items.items():
        for each in objects:
            if kind in builders:
                yield from builders[kind](each)
            else:
                shared = "shared" if getattr(each, "is_shared", False) else ""
                external = "external" if getattr(each, "is_router_external", False) else ""
                yield _resource(Kind(kind), each, protection=external or shared)


def _floating_ip(address: Any, forwardings: Iterable[Any], interfaces: Iterable[str]) -> Iterator[Resource]:
    name = address.floating_ip_address or ""
    # Neutron refuses to remove a router interface while a floating IP is routed through it.
    yield _resource(Kind.FLOATING_IP, address, uses=_keys(Kind.ROUTER_INTERFACE, interfaces), name=name)
    for each in forwardings:
        yield Resource(
            kind=Kind.PORT_FORWARDING,
            id=each.id,
            name=f"{name}:{each.external_port}",
            project_id=address.project_id,
            uses=_keys(Kind.FLOATING_IP, [address.id]) | _keys(Kind.PORT, [each.internal_port_id]),
            worker=address.id,
            part_of=(Kind.FLOATING_IP.value, address.id),
        )


def _router(router: Any, interfaces: Iterable[str]) -> Iterator[Resource]:
    gateway = router.external_gateway_info or {}
    uses = _keys(Kind.NETWORK, [gateway.get("network_id")]) | _keys(
        Kind.QOS_POLICY, [gateway.get("qos_policy_id")]
    )
    yield _resource(Kind.ROUTER, router, uses=uses, note="with its gateway" if gateway else "")
    if router.routes:
        yield Resource(
            kind=Kind.ROUTE,
            id=router.id,
            name=f"{len(router.routes)} of {router.name or router.id}",
            project_id=router.project_id,
            worker=router.id,
            part_of=(Kind.ROUTER.value, router.id),
            uses=_keys(Kind.ROUTER, [router.id]) | _keys(Kind.ROUTER_INTERFACE, interfaces),
        )


def _port(port: Any) -> Iterator[Resource]:
    """Yield a port, or a router interface; skip Neutron's other internal ports."""
    owner = port.device_owner or ""
    fixed = port.fixed_ips or ()
    uses = _keys(Kind.SUBNET, [each["subnet_id"] for each in fixed])
    name = port.name or ", ".join(each["ip_address"] for each in fixed)
    if owner in INTERFACE_OWNERS:
        yield _resource(
            Kind.ROUTER_INTERFACE,
            port,
            name=name,
            uses=uses | _keys(Kind.ROUTER, [port.device_id]),
            worker=port.device_id,
            part_of=(Kind.ROUTER.value, port.device_id),
        )
    elif not owner.startswith("network:"):
        note = "left by a load balancer" if owner in LOAD_BALANCER_OWNERS else ""
        if owner.startswith("compute:"):
            note = f"attached to server {port.device_id}"
        uses |= _keys(Kind.SECURITY_GROUP, port.security_group_ids or ())
        yield _resource(Kind.PORT, port, uses=uses, name=name, note=note)


def _group(group: Any) -> Iterator[Resource]:
    rules = group.security_group_rules or ()
    if group.name != "default":  # Neutron recreates the default group on demand
        # Groups may refer to each other; Neutron deletes such rules along with the group they refer to.
        addresses = {rule.get("remote_address_group_id") for rule in rules}
        yield _resource(Kind.SECURITY_GROUP, group, uses=_keys(Kind.ADDRESS_GROUP, addresses))
        return
    for rule in rules:
        if not _is_builtin_rule(rule, group.id):
            others = {rule["remote_group_id"]} - {group.id}
            yield Resource(
                kind=Kind.SECURITY_GROUP_RULE,
                id=rule["id"],
                name=f"{rule['direction']} of the default group",
                project_id=group.project_id,
                created_at=rule.get("created_at") or "",
                uses=_keys(Kind.ADDRESS_GROUP, [rule.get("remote_address_group_id")])
                | _keys(Kind.SECURITY_GROUP, others),
            )


def _is_builtin_rule(rule: Any, group_id: str) -> bool:
    """True for Neutron's built-in rules of the default group: all egress, and ingress from the group itself."""
    limits = (rule["protocol"], rule["port_range_min"], rule["port_range_max"], rule["remote_ip_prefix"])
    if any(limit is not None for limit in limits) or rule.get("remote_address_group_id"):
        return False
    remote = rule["remote_group_id"]
    if rule["direction"] == "egress":
        return remote is None
    return bool(remote == group_id)


RBAC_TARGETS = {
    "network": Kind.NETWORK, "qos_policy": Kind.QOS_POLICY, "security_group": Kind.SECURITY_GROUP,
    "address_scope": Kind.ADDRESS_SCOPE, "subnetpool": Kind.SUBNET_POOL, "address_group": Kind.ADDRESS_GROUP,
}  # fmt: skip


def _rbac(rbac: Any) -> Iterator[Resource]:
    # Neutron's marker of an external network: it cannot be deleted first, and is deleted with the network.
    if rbac.action != "access_as_external":
        target = RBAC_TARGETS.get(rbac.object_type)
        part_of = None
        if target is not None:
            part_of = (target.value, rbac.object_id)
        yield _resource(
            Kind.RBAC,
            rbac,
            name=f"{rbac.action} on {rbac.object_type}",
            cascades=True,
            part_of=part_of,
        )


def _resource(
    kind: Kind,
    found: Any,
    *,
    uses: frozenset[Key] = frozenset(),
    part_of: Key | None = None,
    cascades: bool = False,
    name: str | None = None,
    worker: str = "",
    protection: str = "",
    note: str = "",
) -> Resource:
    """Build a Resource from an SDK object, adding the dependencies in its attributes."""
    pointers = {(target.value, getattr(found, name, None)) for name, target in REFERENCE_ATTRIBUTES.items()}
    uses |= {(target, each) for target, each in pointers if each and (target, each) != part_of}
    tags = getattr(found, "tags", None) or ()
    if PROTECTED_TAG in (tag.lower() for tag in tags):
        protection = f"protected by the tag {PROTECTED_TAG!r}"
    return Resource(
        kind=kind,
        id=found.id,
        name=(found.name or "") if name is None else name,
        project_id=found.project_id,
        uses=uses,
        part_of=part_of,
        cascades=cascades,
        worker=worker,
        created_at=getattr(found, "created_at", None) or "",
        protection=protection,
        note=note,
    )


def _keys(kind: Kind, ids: Iterable[str | None]) -> frozenset[Key]:
    return frozenset((kind.value, each) for each in ids if each)
