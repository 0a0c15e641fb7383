"""The Kubernetes objects of one nodegate cluster, and the keys that each holds. Pure.

All names are known in advance, so that a Role can grant exactly these objects. They are part of the stored format."""

from __future__ import annotations

import re
import zlib
from dataclasses import dataclass
from typing import Literal

CLUSTER_LABEL = "nodegate/cluster"
"""Every object has this label, with the cluster's name as its value."""
MAX_GATEWAYS = 64
"""The most gateways in a cluster. Each gateway announces itself in one of this many Kubernetes Leases."""
USAGE_DAYS = 31
"""Days for which gateways share the usage counts of API keys: enough for monthly quotas. Each day of the month has its
own ConfigMap. The totals of past months are spread over the same ConfigMaps."""

Resource = Literal["configmaps", "secrets"]


@dataclass(frozen=True, slots=True)
class Group:
    """A group of `count` ConfigMaps or Secrets (shards), over which the keys that begin with one of `prefixes` are
    spread."""

    name: str
    resource: Resource
    prefixes: tuple[str, ...]
    count: int = 1

    @property
    def shards(self) -> tuple[str, ...]:
        if self.count == 1:
            return (self.name,)
        return tuple(f"{self.name}-{n}" for n in range(self.count))


# All nodes are in one Kubernetes object, so that a change of several nodes is atomic. That object is a Secret, because
# nodes may contain API keys and headers.
NODES = Group("nodes", "secrets", ("nodegate/nodes/",))
KEY_USAGE = Group("key-usage", "configmaps", ("nodegate/key-usage/",), USAGE_DAYS)
OTHER = Group("cluster", "secrets", ())
"""The Secret for all keys that belong to no other group, such as the key with the cluster's shared secret."""
GROUPS = (
    NODES,
    Group("api-keys", "secrets", ("nodegate/api-keys/",), 8),
    Group("policies", "configmaps", ("nodegate/policies/",)),
    Group("bans", "configmaps", ("nodegate/bans/",), 4),
    Group("status", "configmaps", ("nodegate/alerts/", "nodegate/chains/", "nodegate/usage/")),
    KEY_USAGE,
    OTHER,
)

_USAGE_DAY = re.compile(r"nodegate/key-usage/[0-9]{4}-[0-9]{2}-([0-9]{2})/")


def _group_of(key: str) -> Group:
    return next((group for group in GROUPS if key.startswith(group.prefixes)), OTHER)


def shard_of(key: str) -> str:
    """The name of the shard (one of the registry's ConfigMaps or Secrets) that holds `key`."""
    group = _group_of(key)
    day = _USAGE_DAY.match(key)
    number = int(day[1]) - 1 if day else zlib.crc32(key.encode(errors="surrogatepass"))
    return group.shards[number % group.count]


def shards_below(prefix: str) -> tuple[str, ...]:
    """The names of the shards (the registry's ConfigMaps and Secrets) that can hold keys with `prefix`."""
    if _USAGE_DAY.match(prefix):
        return (shard_of(prefix),)
    narrower = (
        group for group in GROUPS if any(own != prefix and own.startswith(prefix) for own in group.prefixes)
    )
    return tuple(shard for group in (*narrower, _group_of(prefix)) for shard in group.shards)


def object_name(cluster: str, part: str) -> str:
    """The name of one of a nodegate cluster's Kubernetes objects: `CLUSTER.PART`. Cluster names contain no dot, so the
    objects of two clusters never collide."""
    return f"{cluster}.{part}"


def member_leases(cluster: str) -> tuple[str, ...]:
    return tuple(object_name(cluster, f"gateway-{number}") for number in range(MAX_GATEWAYS))


def role_rules(cluster: str) -> list[dict[str, list[str]]]:
    """The rules of the Kubernetes Role that the gateways of `cluster` need.

    Write access is limited to named objects. That works for creation too, because gateways use server-side apply
    instead of POST. The Lease that is named after the cluster is for leader election.
    """
    shards = [
        {
            "apiGroups": [""],
            "resources": [resource],
            "resourceNames": [
                object_name(cluster, shard)
                for group in GROUPS
                if group.resource == resource
                for shard in group.shards
            ],
            "verbs": ["get", "watch", "create", "patch"],
        }
        for resource in ("secrets", "configmaps")
    ]
    leases = {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"]}
    return [
        *shards,
        {**leases, "verbs": ["list"]},
        {**leases, "resourceNames": list(member_leases(cluster)), "verbs": ["create", "patch"]},
        {**leases, "resourceNames": [cluster], "verbs": ["get", "create", "patch", "update"]},
    ]
