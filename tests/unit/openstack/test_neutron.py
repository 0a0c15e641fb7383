"""What openstacksdk lists of a project, as the resources that a plan knows."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.openstack.neutron import LIST_METHODS, resources_of
from nodegate.openstack.purgeplan import Kind, Resource

sdk = pytest.importorskip("openstack.network.v2._proxy")
pytestmark = pytest.mark.filterwarnings(
    "ignore:The _compute_attributes method"
)  # openstacksdk's own use of it

ANY = dict.fromkeys(("protocol", "port_range_min", "port_range_max", "remote_ip_prefix"))
OUT = {"id": "out", "direction": "egress", "remote_group_id": None, **ANY}
WITHIN = {"id": "in", "direction": "ingress", "remote_group_id": "g0", **ANY}
FIXED = [{"subnet_id": "s1", "ip_address": "10.0.0.5"}]


def thing(kind: Kind, name: str, /, **attributes: Any) -> tuple[Kind, Any]:
    """A thing as openstacksdk has it; its id is its name."""
    module = kind.value.replace("-", "_")
    made = {"rbac_policy": "RBACPolicy", "qos_policy": "QoSPolicy", "floating_ip": "FloatingIP"}
    made_of = getattr(getattr(sdk, f"_{module}"), made.get(module, module.title().replace("_", "")))
    return kind, made_of(**{"id": name, "name": name, "project_id": "p", **attributes})


def found(*things: tuple[Kind, Any], **extensions: list[Any]) -> dict[str, Resource]:
    """The resources of a project that has these things, by kind and id."""
    lists: dict[str, Any] = {
        method: lambda kind=kind: [each for each_kind, each in things if each_kind == kind]
        for kind, method in LIST_METHODS.items()
    }
    forwarding = sdk._port_forwarding.PortForwarding(id="w1", external_port=80, internal_port_id="p1")
    lists["port_forwardings"] = lambda address: [forwarding] if address.port_id else []
    for method in ("ndp_proxies", "local_ips", "local_ip_associations"):
        lists[method] = lambda *_, method=method: extensions.get(method, [])
    cloud: Any = SimpleNamespace(network=SimpleNamespace(**lists))
    return {"/".join(each.key): each for each in resources_of(cloud, "p")}


def uses(resource: Resource) -> list[str]:
    return sorted("/".join(key) for key in resource.uses)


def test_a_floating_ip_goes_before_the_interface_that_it_leads_through() -> None:
    address = {
        "floating_ip_address": "198.51.100.7",
        "router_id": "r1",
        "port_id": "p1",
        "floating_network_id": "ext",
    }
    there = found(
        thing(Kind.FLOATING_IP, "f1", qos_policy_id="q1", **address),
        thing(Kind.PORT, "i1", device_owner="network:router_interface", device_id="r1"),
        thing(Kind.PORT, "i2", device_owner="network:router_interface", device_id="r2"),
    )
    assert uses(there["floating-ip/f1"]) == [
        "network/ext",
        "port/p1",
        "qos-policy/q1",
        "router-interface/i1",
        "router/r1",
    ]
    forwarding = there["port-forwarding/w1"]
    assert (forwarding.name, forwarding.part_of) == ("198.51.100.7:80", ("floating-ip", "f1"))
    assert uses(forwarding) == ["floating-ip/f1", "port/p1"]


def test_a_router_has_its_interfaces_and_routes_apart() -> None:
    there = found(
        thing(
            Kind.ROUTER,
            "r1",
            external_gateway_info={"network_id": "ext"},
            routes=[{"destination": "a", "nexthop": "b"}],
        ),
        thing(Kind.ROUTER, "r2"),
        thing(
            Kind.PORT,
            "i1",
            name="",
            device_owner="network:router_interface",
            device_id="r1",
            network_id="n1",
            fixed_ips=FIXED,
        ),
    )
    assert set(there) == {"router/r1", "route/r1", "router/r2", "router-interface/i1"}
    assert (uses(there["router/r1"]), there["router/r1"].note) == (["network/ext"], "with its gateway")
    assert (uses(there["router/r2"]), there["router/r2"].note) == ([], "")
    assert uses(there["route/r1"]) == ["router-interface/i1", "router/r1"]
    assert uses(there["router-interface/i1"]) == ["network/n1", "router/r1", "subnet/s1"]
    assert there["router-interface/i1"].name == "10.0.0.5"
    assert {there["route/r1"].worker, there["router-interface/i1"].worker} == {"r1"}


@pytest.mark.parametrize(
    ("owner", "note"),
    [
        ("compute:nova", "attached to server x"),
        ("Octavia", "left by a load balancer"),
        ("", ""),
        ("baremetal:none", ""),
    ],
)
def test_a_port_says_whose_it_is(owner: str, note: str) -> None:
    there = found(
        thing(
            Kind.PORT,
            "p1",
            device_owner=owner,
            device_id="x",
            network_id="n1",
            fixed_ips=FIXED,
            security_group_ids=["g1"],
        )
    )
    assert there["port/p1"].note == note
    assert uses(there["port/p1"]) == ["network/n1", "security-group/g1", "subnet/s1"]


def test_subnets_go_along_with_their_network_and_trunks_use_all_their_ports() -> None:
    there = found(
        thing(Kind.SUBNET, "s1", network_id="n1", subnet_pool_id="sp"),
        thing(Kind.TRUNK, "t1", port_id="p1", sub_ports=[{"port_id": "p2"}]),
    )
    subnet = there["subnet/s1"]
    assert (subnet.part_of, subnet.cascades, uses(subnet)) == (("network", "n1"), True, ["subnet-pool/sp"])
    assert uses(there["trunk/t1"]) == ["port/p1", "port/p2"]


def test_shared_and_protected_resources_are_spared() -> None:
    there = found(
        thing(Kind.NETWORK, "mine"),
        thing(Kind.NETWORK, "ext", is_router_external=True, is_shared=True),
        thing(Kind.NETWORK, "kept", tags=["Protected"]),
        thing(Kind.SUBNET_POOL, "sp", is_shared=True, address_scope_id="as"),
    )
    spared = {key: each.protection for key, each in there.items()}
    assert spared == {
        "network/mine": "",
        "network/ext": "external",
        "network/kept": "protected by the tag 'protected'",
        "subnet-pool/sp": "shared",
    }
    assert uses(there["subnet-pool/sp"]) == ["address-scope/as"]


def test_only_rules_that_were_added_to_the_default_group_go() -> None:
    added = [
        {**OUT, "id": "port", "port_range_min": 22},
        {**OUT, "id": "group", "remote_group_id": "g1"},
        {**WITHIN, "id": "all", "remote_group_id": None},
        {**OUT, "id": "addresses", "remote_address_group_id": "ag"},
    ]
    there = found(
        thing(Kind.SECURITY_GROUP, "g0", name="default", security_group_rules=[OUT, WITHIN, *added])
    )
    assert there.pop("security-group/g0").permanent
    assert set(there) == {f"security-group-rule/{rule['id']}" for rule in added}
    assert uses(there["security-group-rule/group"]) == ["security-group/g1"]
    assert uses(there["security-group-rule/addresses"]) == ["address-group/ag"]


def test_other_groups_go_whole_and_may_name_each_other() -> None:
    rule = {**OUT, "remote_group_id": "g0", "remote_address_group_id": "ag"}
    there = found(thing(Kind.SECURITY_GROUP, "web", security_group_rules=[rule]))
    assert there["security-group-rule/out"].implicit
    assert uses(there["security-group-rule/out"]) == ["address-group/ag", "security-group/g0"]


@pytest.mark.parametrize("action", ["access_as_shared", "access_as_external", "other"])
def test_any_share_protects_its_subject_and_is_part_of_it(action: str) -> None:
    there = found(
        thing(Kind.NETWORK, "n1"),
        thing(Kind.RBAC, "b1", action=action, object_type="network", object_id="n1", project_id="admin"),
    )
    policy = there["rbac-policy/b1"]
    assert there["network/n1"].protection == "shared by an RBAC policy"
    assert (policy.part_of, policy.project_id) == (("network", "n1"), "p")
    assert policy.implicit == (action == "access_as_external")


@pytest.mark.parametrize(
    ("owner", "parent", "project"),
    [
        ("network:dhcp", ("network", "n1"), "p"),
        ("network:router_gateway", ("router", "x"), "p"),
        ("network:floatingip", ("floating-ip", "x"), ""),
        ("network:other", None, ""),
    ],
)
def test_a_service_port_belongs_to_the_project_of_its_visible_parent(
    owner: str, parent: tuple[str, str] | None, project: str
) -> None:
    port = found(
        thing(Kind.NETWORK, "n1"),
        thing(Kind.ROUTER, "x"),
        thing(Kind.PORT, "p1", device_owner=owner, device_id="x", network_id="n1", project_id=""),
    )["port/p1"]
    assert (port.part_of, port.project_id) == (parent, project)


def test_ports_with_an_ndp_proxy_or_a_local_ip_are_protected() -> None:
    there = found(
        *(thing(Kind.PORT, name) for name in "abcd"),
        ndp_proxies=[SimpleNamespace(port_id="a", router_id="r")],
        local_ips=[SimpleNamespace(local_port_id="b")],
        local_ip_associations=[SimpleNamespace(fixed_port_id="c")],
    )
    assert [each.id for each in there.values() if each.protection] == ["a", "b", "c"]


def test_another_projects_unrelated_resources_are_excluded() -> None:
    assert found(thing(Kind.NETWORK, "theirs", project_id="other")) == {}
