"""Servers as Nova or Ironic list them, and starting a server for one node."""

from __future__ import annotations

from collections.abc import Mapping
from types import SimpleNamespace as Thing
from typing import Any

import pytest

from nodegate.errors import NotFound, Unavailable
from nodegate.model import Seconds
from nodegate.openstack.cloud import servers_on
from nodegate.openstack.instance import NODE_METADATA_KEY, Template, start, stop

exceptions = pytest.importorskip("openstack.exceptions")


def cloud(*services: str, **parts: Any) -> Any:
    """A connection to a cloud with these services, whose regions nobody asks for."""
    session = Thing(get_token=lambda: "token", auth=None)
    config = Thing(get_region_name=lambda: None)
    return Thing(session=session, config=config, has_service=lambda name: name in services, **parts)


def listing(*things: Any) -> Any:
    return lambda **_: iter(things)


def test_nova_servers_are_listed_with_their_fixed_addresses_on_the_network() -> None:
    addresses = {
        "ctlplane": [{"addr": "10.0.0.5"}, {"addr": "198.51.100.1", "OS-EXT-IPS:type": "floating"}],
        "other": [{"addr": "10.9.0.5", "OS-EXT-IPS:type": "fixed"}],
    }
    servers = listing(Thing(name="a", addresses=addresses), Thing(name="b", addresses=None))
    found = servers_on(cloud("compute", "baremetal", compute=Thing(servers=servers)), "ctlplane")
    assert [(each.name, each.addresses) for each in found] == [("a", ("10.0.0.5",)), ("b", ())]


def test_a_cloud_without_servers_is_named() -> None:
    with pytest.raises(NotFound, match=r"neither compute \(Nova\) nor baremetal \(Ironic\)"):
        servers_on(cloud("network"), "ctlplane")


def machine(name: str, /, **changes: Any) -> Any:
    usual = {"provision_state": "active", "allocation_id": None, "instance_info": None, "name": None}
    return Thing(id=name, **{**usual, **changes})


def neutron_port(name: str, mac: str, address: str) -> Any:
    return Thing(id=name, mac_address=mac, fixed_ips=[{"ip_address": address}])


def test_deployed_ironic_machines_are_listed_with_their_own_ports() -> None:
    def nic(node: str, mac: str, vif: str | None = None, extra: str | None = None) -> Any:
        return Thing(
            node_id=node,
            address=mac,
            internal_info=vif and {"tenant_vif_port_id": vif},
            extra=extra and {"vif_port_id": extra},
        )

    baremetal = Thing(
        allocations=listing(Thing(id="x", name="allocated")),
        nodes=listing(
            machine("m1", allocation_id="x", name="own"),
            machine("m2", provision_state="deploy done", instance_info={"display_name": "shown"}, name="own"),
            machine("m3", name="own"),
            machine("m4"),
            machine("m5", provision_state="available", name="idle"),
        ),
        ports=listing(
            nic("m1", "AA:00", vif="p1"), nic("m1", "aa:01"), nic("m2", "bb", extra="p2"), nic("m3", "cc")
        ),
    )
    network = Thing(
        find_network=lambda name: Thing(id="n") if name == "ctlplane" else None,
        ports=listing(
            neutron_port("p1", "ff:01", "10.0.0.1"),
            neutron_port("p2", "ff:02", "10.0.0.2"),
            neutron_port("p3", "AA:01", "10.0.0.3"),
        ),
    )
    found = servers_on(cloud("baremetal", baremetal=baremetal, network=network), "ctlplane")
    assert [(each.name, each.addresses) for each in found] == [
        ("allocated", ("10.0.0.1", "10.0.0.3")),
        ("shown", ("10.0.0.2",)),
        ("own", ()),
    ]
    with pytest.raises(NotFound, match="no network 'elsewhere'"):
        servers_on(cloud("baremetal", baremetal=baremetal, network=network), "elsewhere")


class Nova:
    """Makes servers at once, unless `failure` comes of waiting for one."""

    def __init__(self, *servers: Any, failure: Exception | None = None) -> None:
        self.there = list(servers)
        self.failure = failure
        self.made = dict[str, Any]()

    def servers(self, *, details: bool) -> list[Any]:
        return self.there

    def find_flavor(self, name: str) -> Any:
        return Thing(id="f") if name == "small" else None

    def create_server(self, **options: Any) -> Any:
        self.made = options
        self.there.append(server(options["metadata"]))
        return self.there[-1]

    def wait_for_server(self, found: Any, **_: Any) -> Any:
        if self.failure is not None:
            raise self.failure
        return found

    def get_server(self, _: str) -> Any:
        return Thing(fault={"message": "no host has room"})

    def delete_server(self, found: Any, *, ignore_missing: bool) -> None:
        self.there.remove(found)

    def wait_for_delete(self, found: Any, **_: Any) -> None:
        assert found not in self.there


def server(metadata: Mapping[str, str] | None) -> Any:
    addresses = {"nodes": [{"addr": "2001:db8::5"}, {"addr": "10.0.0.20"}, {"addr": "10.0.0.10"}]}
    return Thing(id="s", metadata=metadata, addresses=addresses)


def around(nova: Nova) -> Any:
    network = Thing(find_network=lambda name: Thing(id="n") if name == "nodes" else None)
    image = Thing(find_image=lambda name: Thing(id="i") if name == "debian" else None)
    return cloud("compute", compute=nova, network=network, image=image)


SMALL = Template(image="debian", flavor="small", network="nodes")
SERVER_TIMEOUT = Seconds(5.0)


def test_a_nodes_server_is_made_once_and_only_it_is_deleted() -> None:
    nova = Nova(server(None), server({NODE_METADATA_KEY: "other"}))
    assert start(around(nova), "iri-1", SMALL, timeout=SERVER_TIMEOUT) == "10.0.0.10"
    assert (nova.made["image_id"], nova.made["flavor_id"], nova.made["metadata"]) == (
        "i",
        "f",
        {NODE_METADATA_KEY: "iri-1"},
    )
    assert nova.made.keys() == {"name", "flavor_id", "networks", "metadata", "image_id"}
    assert start(around(nova), "iri-1", SMALL, timeout=SERVER_TIMEOUT) == "10.0.0.10"
    assert len(nova.there) == 3
    assert stop(around(nova), "iri-1", timeout=SERVER_TIMEOUT) is True
    assert stop(around(nova), "iri-1", timeout=SERVER_TIMEOUT) is False
    assert len(nova.there) == 2


def test_without_an_image_a_server_has_an_empty_disk() -> None:
    nova = Nova()
    start(
        around(nova),
        "a",
        Template(image=None, flavor="small", network="nodes", disk=9),
        timeout=SERVER_TIMEOUT,
    )
    (disk,) = nova.made["block_device_mapping_v2"]
    assert (disk["source_type"], disk["volume_size"], "image_id" in nova.made) == ("blank", 9, False)


def test_a_server_that_fails_is_deleted_and_one_that_is_late_stays() -> None:
    failed = Nova(failure=exceptions.ResourceFailure())
    late = Nova(failure=exceptions.ResourceTimeout())
    with pytest.raises(Unavailable, match="was deleted: no host has room"):
        start(around(failed), "a", SMALL, timeout=SERVER_TIMEOUT)
    with pytest.raises(Unavailable, match="not ACTIVE after 5 s; a retry continues to wait"):
        start(around(late), "a", SMALL, timeout=SERVER_TIMEOUT)
    assert (len(failed.there), len(late.there)) == (0, 1)


@pytest.mark.parametrize("changes", [{"image": "none"}, {"flavor": "none"}, {"network": "none"}])
def test_a_missing_cloud_resource_is_named_in_the_error(changes: dict[str, str]) -> None:
    wanted = Template(**{"image": "debian", "flavor": "small", "network": "nodes", **changes})
    with pytest.raises(NotFound, match=r"the cloud has no .* 'none'"):
        start(around(Nova()), "a", wanted, timeout=SERVER_TIMEOUT)
