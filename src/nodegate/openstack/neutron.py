"""Neutron inventory: a project's resources with their dependencies, and what other projects have attached to them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from nodegate.openstack.cloud import translate_errors
from nodegate.openstack.purgeplan import SHARED_BY_POLICY, Key, Kind, Resource

if TYPE_CHECKING:
    from openstack.connection import Connection

INTERFACE_OWNERS = (
    "network:router_interface",
    "network:router_interface_distributed",
    "network:ha_router_replicated_interface",
)
"""Device owners of ports that must be removed through their router; Neutron refuses to delete them directly."""
NETWORK_SERVICE_OWNERS = ("network:dhcp", "network:distributed", "network:floatingip_agent_gateway")
"""Device owners of ports that Neutron deletes with their network."""
DEVICE_KINDS = {
    "network:floatingip": Kind.FLOATING_IP,
    "network:router_gateway": Kind.ROUTER,
    "network:router_ha_interface": Kind.ROUTER,
    "network:router_centralized_snat": Kind.ROUTER,
}
"""Device owners of ports that Neutron deletes with their device, and the kind of that device."""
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
    """The project's resources, and the visible ones of other projects that deleting them could affect.

    A kind that this cloud does not have is empty; any other failure raises.
    """
    with translate_errors():
        items, forwardings = _list(connection.network)
        protections = _extension_users(connection.network)
    for policy in items[Kind.RBAC]:
        if target := _shared_by(policy):
            protections[target] = SHARED_BY_POLICY
    found = {each.key: each for each in _resources(items, forwardings)}
    for key, why in protections.items():
        if key in found and not found[key].protection:
            found[key] = replace(found[key], protection=why)
    return _concerning(_with_owners(found, project_id), project_id)


def _listed(method: Callable[..., Iterable[Any]], *parent: Any) -> list[Any]:
    from openstack.exceptions import NotFoundException

    try:
        return list(method(*parent))
    except NotFoundException:  # the extension is not loaded: there is nothing of this kind
        return []


def _list(network: Any) -> tuple[Found, Found]:
    """List the Neutron resources of all visible projects.

    Returns the SDK objects by resource kind, and the port forwardings by floating IP id."""
    with ThreadPoolExecutor(len(LIST_METHODS)) as pool:
        futures = {
            name: pool.submit(_listed, getattr(network, method)) for name, method in LIST_METHODS.items()
        }
        items = {name: future.result() for name, future in futures.items()}
        routed = [each for each in items[Kind.FLOATING_IP] if each.router_id]
        per_ip = {each.id: pool.submit(_listed, network.port_forwardings, each) for each in routed}
        return items, {key: each.result() for key, each in per_ip.items()}


def _extension_users(network: Any) -> dict[Key, str]:
    """Find the ports and routers that an NDP proxy or a local IP uses, and return the reason to protect each.

    Deleting them would also delete that proxy or local IP, which a purge plan would not show."""
    found: dict[Key, str] = {}
    for proxy in _listed(network.ndp_proxies):
        found[Kind.PORT.value, proxy.port_id] = "has an NDP proxy"
        found[Kind.ROUTER.value, proxy.router_id] = "has an NDP proxy"
    for address in _listed(network.local_ips):
        found[Kind.PORT.value, address.local_port_id] = "has a local IP"
        for association in _listed(network.local_ip_associations, address):
            found[Kind.PORT.value, association.fixed_port_id] = "has a local IP"
    return found


def _with_owners(found: dict[Key, Resource], project_id: str) -> list[Resource]:
    """Return the `found` resources with corrected owners, plus placeholders for parents that the user cannot see.

    RBAC policies, and resources that can be deleted only with their parent, are assigned to the parent's project."""
    hidden = {key for each in found.values() for key in each.wholes} - found.keys()
    resources = dict(found)
    for kind, identifier in sorted(hidden):
        resources[kind, identifier] = Resource(kind=Kind(kind), id=identifier, name="", project_id="")
    for key, each in found.items():
        if each.kind is Kind.SECURITY_GROUP_RULE:
            # A rule of the purged project is assigned to its security group's owner. Other rules keep their owner.
            inherits = each.project_id == project_id
        else:
            inherits = each.implicit or each.kind is Kind.RBAC
        if inherits and each.part_of is not None:
            resources[key] = replace(each, project_id=resources[each.part_of].project_id)
    return list(resources.values())


def _concerning(resources: list[Resource], project_id: str) -> tuple[Resource, ...]:
    own = {each.key for each in resources if each.project_id == project_id}
    affected = set(own)
    for each in resources:
        if each.key in own:
            affected |= each.wholes
        elif (each.uses | each.wholes) & own:
            affected.add(each.key)
    return tuple(each for each in resources if each.key in affected)


def _resources(items: Found, forwardings: Found) -> Iterator[Resource]:
    interfaces: Found = {}  # interface port ids, by router id
    for port in items[Kind.PORT]:
        if port.device_owner in INTERFACE_OWNERS:
            interfaces.setdefault(port.device_id, []).append(port.id)
    builders: dict[str, Callable[[Any], Iterable[Resource]]] = {
        Kind.FLOATING_IP: lambda each: _floating_ip(
            each, forwardings.get(each.id, ()), interfaces.get(each.router_id, ())
        ),
        Kind.ROUTER: lambda each: _router(each, interfaces.get(each.id, ())),
        Kind.TRUNK: _trunk,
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
                yield _resource(Kind(kind), each)
    yield from _hidden_subnets(items)


def _hidden_subnets(items: Found) -> Iterator[Resource]:
    """Yield placeholders for the subnets that a network names but that these credentials cannot list."""
    listed = {each.id for each in items[Kind.SUBNET]}
    for network in items[Kind.NETWORK]:
        parent = (Kind.NETWORK.value, network.id)
        for subnet_id in network.subnet_ids or ():
            if subnet_id not in listed:
                yield Resource(kind=Kind.SUBNET, id=subnet_id, name="", project_id="", part_of=parent)


def _floating_ip(address: Any, forwardings: Iterable[Any], interfaces: Iterable[str]) -> Iterator[Resource]:
    name = address.floating_ip_address or ""
    # Record the router interfaces as dependencies: Neutron cannot remove one while a floating IP is routed through it.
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
    uses |= _keys(Kind.SUBNET, [each["subnet_id"] for each in gateway.get("external_fixed_ips") or ()])
    yield _resource(Kind.ROUTER, router, uses=uses, note="with its gateway" if gateway else "")
    if router.routes:
        routes = sorted(f"{each['destination']} via {each['nexthop']}" for each in router.routes)
        yield Resource(
            kind=Kind.ROUTE,
            id=router.id,
            name=f"{len(router.routes)} of {router.name or router.id}",
            project_id=router.project_id,
            note=", ".join(routes),
            worker=router.id,
            part_of=(Kind.ROUTER.value, router.id),
            uses=_keys(Kind.ROUTER, [router.id]) | _keys(Kind.ROUTER_INTERFACE, interfaces),
        )


def _trunk(trunk: Any) -> Iterator[Resource]:
    ports = _keys(Kind.PORT, [trunk.port_id, *(each["port_id"] for each in trunk.sub_ports or ())])
    yield replace(_resource(Kind.TRUNK, trunk, uses=ports), alters=ports)


def _port(port: Any) -> Iterator[Resource]:
    """Yield a port, or a router interface."""
    owner = port.device_owner or ""
    fixed = port.fixed_ips or ()
    uses = _keys(Kind.SUBNET, [each["subnet_id"] for each in fixed])
    groups = _keys(Kind.SECURITY_GROUP, port.security_group_ids or ())
    name = port.name or ", ".join(each["ip_address"] for each in fixed)
    if owner in INTERFACE_OWNERS:
        yield _resource(
            Kind.ROUTER_INTERFACE,
            port,
            name=name,
            uses=uses | groups | _keys(Kind.ROUTER, [port.device_id]),
            worker=port.device_id,
            part_of=(Kind.ROUTER.value, port.device_id),
        )
    elif owner in NETWORK_SERVICE_OWNERS:
        # Do not record the subnets as dependencies. When a subnet is deleted, Neutron releases this port's address.
        yield _service_port(port, name, groups, (Kind.NETWORK.value, port.network_id))
    elif owner in DEVICE_KINDS:
        yield _service_port(port, name, uses | groups, (DEVICE_KINDS[owner].value, port.device_id))
    elif owner.startswith("network:"):
        yield replace(_resource(Kind.PORT, port, uses=uses | groups, name=name), project_id="")
    else:
        note = "left by a load balancer" if owner in LOAD_BALANCER_OWNERS else ""
        if owner.startswith("compute:"):
            note = f"attached to server {port.device_id}"
        yield _resource(Kind.PORT, port, uses=uses | groups, name=name, note=note)


def _service_port(port: Any, name: str, uses: frozenset[Key], parent: Key) -> Resource:
    """Build the resource for a port that Neutron manages itself and deletes together with `parent`.

    Its creation time is left empty, so that `--older-than` judges only the parent's age."""
    found = _resource(
        Kind.PORT, port, uses=uses, part_of=parent, cascades=True, name=name, note=port.device_owner
    )
    return replace(found, implicit=True, created_at="")


def _group(group: Any) -> Iterator[Resource]:
    is_default = group.name == "default"
    yield replace(_resource(Kind.SECURITY_GROUP, group), permanent=is_default)
    title = "the default group" if is_default else group.name or group.id
    for rule in group.security_group_rules or ():
        if is_default and _is_builtin_rule(rule, group.id):
            continue
        # Record the rule's remote group as a dependency, because deleting that group would also delete the rule.
        uses = _keys(Kind.SECURITY_GROUP, {rule["remote_group_id"]} - {group.id})
        uses |= _keys(Kind.ADDRESS_GROUP, [rule.get("remote_address_group_id")])
        yield Resource(
            kind=Kind.SECURITY_GROUP_RULE,
            id=rule["id"],
            name=f"{rule['direction']} of {title}",
            project_id=rule.get("project_id") or group.project_id,
            created_at=rule.get("created_at") or "",
            uses=uses,
            part_of=(Kind.SECURITY_GROUP.value, group.id),
            cascades=not is_default,
            implicit=not is_default,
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


def _shared_by(rbac: Any) -> Key | None:
    target = RBAC_TARGETS.get(rbac.object_type)
    if target is None:
        return None
    return (target.value, rbac.object_id)


def _rbac(rbac: Any) -> Iterator[Resource]:
    target = _shared_by(rbac)
    name = f"{rbac.action} on {rbac.object_type}"
    policy = _resource(Kind.RBAC, rbac, name=name, cascades=True, part_of=target)
    if target is None:
        yield replace(policy, protection="shares a resource of another service")
    else:
        # The policy that marks a network as external is deleted only together with the network.
        yield replace(policy, implicit=rbac.action == "access_as_external")


def _resource(
    kind: Kind,
    found: Any,
    *,
    uses: frozenset[Key] = frozenset(),
    part_of: Key | None = None,
    cascades: bool = False,
    name: str | None = None,
    worker: str = "",
    note: str = "",
) -> Resource:
    """Build a Resource from an SDK object, adding the dependencies in its attributes."""
    pointers = {(target.value, getattr(found, name, None)) for name, target in REFERENCE_ATTRIBUTES.items()}
    uses |= {(target, each) for target, each in pointers if each and (target, each) != part_of}
    return Resource(
        kind=kind,
        id=found.id,
        name=(found.name or "") if name is None else name,
        project_id=found.project_id or "",
        uses=uses,
        part_of=part_of,
        cascades=cascades,
        worker=worker,
        created_at=getattr(found, "created_at", None) or "",
        protection=_protection(found),
        note=note,
    )


def _protection(found: Any) -> str:
    tags = getattr(found, "tags", None) or ()
    if PROTECTED_TAG in (tag.lower() for tag in tags):
        return f"protected by the tag {PROTECTED_TAG!r}"
    if getattr(found, "is_router_external", False):
        return "external"
    return "shared" if getattr(found, "is_shared", False) else ""


def _keys(kind: Kind, ids: Iterable[str | None]) -> frozenset[Key]:
    return frozenset((kind.value, each) for each in ids if each)
