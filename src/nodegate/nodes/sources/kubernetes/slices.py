"""Converts EndpointSlices to nodes: a pod is one node, however many Services select it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from nodegate.base.text.spelling import folded
from nodegate.nodes.sources.workload import Port, node_at, node_labels_of


@dataclass(slots=True)
class _Pod:
    name: str
    address: str
    terminating: bool = False
    ports: set[Port] = field(default_factory=set)
    labels: dict[str, str] = field(default_factory=dict)


def _ports(document: Mapping[str, Any]) -> set[Port]:
    return {
        Port(port["port"], port.get("name") or "")
        for port in document.get("ports") or ()
        if port.get("port") and port.get("protocol", "TCP") == "TCP"
    }


def nodes_of(
    slices: Iterable[Mapping[str, Any]], *, port: str, kind: str | None
) -> list[Mapping[str, object]]:
    """Convert Kubernetes EndpointSlices to nodes, one per pod. A pod's IPv4 address is preferred. Its readiness is
    ignored, because nodegate probes it anyway.

    If several Services select a pod and their labels disagree, the first Service by name wins. However, a label that
    marks the pod as a third party's always wins.

    Raises KeyError, IndexError, TypeError or AttributeError for an invalid EndpointSlice.
    """
    pods: dict[str, _Pod] = {}
    for one in sorted(slices, key=lambda one: (one.get("addressType") == "IPv6", one["metadata"]["name"])):
        metadata = one["metadata"]
        ports = _ports(one)
        labels = node_labels_of(metadata.get("labels") or {})
        for endpoint in one.get("endpoints") or ():
            target = endpoint.get("targetRef") or {}
            address = endpoint["addresses"][0]
            if target.get("kind") != "Pod":
                target = {}
            name = f"{target.get('name') or address.replace(':', '-').strip('-')}.{metadata.get('namespace', '')}"
            pod = pods.setdefault(target.get("uid") or name, _Pod(name, address))
            pod.terminating |= (endpoint.get("conditions") or {}).get("terminating") is True
            pod.ports |= ports
            pod.labels = {**labels, **pod.labels}
            if folded(labels.get("ownership", "own")) not in {"own", "provider"}:
                pod.labels["ownership"] = labels["ownership"]
    nodes: dict[object, Mapping[str, object]] = {}
    # Sort terminating pods first, so that a StatefulSet's new pod overwrites its predecessor of the same name.
    for pod in sorted(pods.values(), key=lambda pod: (pod.name, not pod.terminating)):
        node = node_at(pod.name, pod.address, pod.ports, pod.labels, port=port, kind=kind)
        if pod.terminating:
            node["intent"] = "drain"
        nodes[node["id"]] = node
    return list(nodes.values())
