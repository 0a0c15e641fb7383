"""EndpointSlices, as a real API has written them, as nodes."""

from __future__ import annotations

from typing import Any

from nodegate.nodes.sources.kubernetes.slices import nodes_of
from support.cluster.listings import KUBERNETES

GETH_0 = {"id": "geth-0.default-8545", "url": "http://10.244.0.1:8545", "weight": "50"}
GETH_1 = {"id": "geth-1.default-8545", "url": "http://10.244.0.2:8545", "weight": "50"}


def nodes(*documents: Any) -> list[Any]:
    return nodes_of(documents, port="", kind=None)


def endpoint(pod: str, address: str, uid: str = "", **conditions: bool) -> dict[str, Any]:
    target = {"kind": "Pod", "name": pod, "uid": uid or pod}
    return {"addresses": [address], "conditions": conditions, "targetRef": target}


def a_slice(name: str, *endpoints: Any, kind: str = "IPv4", **labels: str) -> dict[str, Any]:
    about = {
        "name": name,
        "namespace": "eth",
        "labels": {f"nodegate.{key}": value for key, value in labels.items()},
    }
    return {
        "metadata": about,
        "addressType": kind,
        "endpoints": endpoints,
        "ports": [{"name": "rpc", "port": 1}],
    }


def test_a_pod_is_one_node_however_many_services_name_it() -> None:
    assert nodes(*KUBERNETES["list"]["items"]) == [GETH_0, GETH_1]


def test_a_pod_drains_from_its_end_on_and_stays_while_it_is_not_ready() -> None:
    slices = {one["metadata"]["name"]: one for one in KUBERNETES["list"]["items"]}
    seen = []
    for event in KUBERNETES["watch"]:
        slices[event["object"]["metadata"]["name"]] = event["object"]
        seen.append(nodes(*slices.values()))
    assert seen[:2] == [[GETH_0, GETH_1]] * 2
    assert seen[2:4] == [[{**GETH_0, "intent": "drain"}, GETH_1]] * 2
    assert [node["id"] for node in seen[4]] == [
        GETH_0["id"],
        GETH_1["id"],
    ]  # one of two Services has it still
    assert seen[5] == [GETH_1]


def test_the_successor_of_a_terminating_pod_replaces_it() -> None:
    old = endpoint("a-0", "10.0.0.9", "1", terminating=True)
    new = endpoint("a-0", "10.0.0.1", "2")
    for endpoints in ((old, new), (new, old)):
        assert nodes(a_slice("a", *endpoints)) == [{"id": "a-0.eth-1", "url": "http://10.0.0.1:1"}]


def test_a_pod_with_both_kinds_of_address_has_that_of_ipv4() -> None:
    both = a_slice("a", endpoint("a-0", "fd00::1"), kind="IPv6"), a_slice("b", endpoint("a-0", "10.0.0.1"))
    assert [node["url"] for node in nodes(*both)] == ["http://10.0.0.1:1"]


def test_addresses_without_a_pod_are_nodes_too() -> None:
    machine = {"addresses": ["192.0.2.1"]}
    assert nodes({**a_slice("a"), "endpoints": [machine]}) == [
        {"id": "192.0.2.1.eth-1", "url": "http://192.0.2.1:1"}
    ]


def test_a_service_without_pods_or_ports_has_no_nodes() -> None:
    assert nodes({**a_slice("a"), "endpoints": None, "ports": None}) == []
