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
"""The number of Leases for membership."""
USAGE_DAYS = 31
"""Days for which the usage of API keys is shared: enough for monthly quotas. Each day of the month has its own shard,
and the totals of past months are spread over all of them."""

Resource = Literal["configmaps", "secrets"]


@dataclass(frozen=True, slots=True)
class Group:
    """`count` shards for the keys that begin with one of `prefixes`."""

    name: str
    resource: Resource
    prefixes: tuple[str, ...]
    count: int = 1

    @property
    def shards(self) -> tuple[str, ...]:
        if self.count == 1:
            return (self.name,)
        return tuple(f"{self.name}-{n}" for n in range(self.count))


# The nodes are in one shard, so that a change of many is atomic. It is a Secret, because records contain literal keys
# and headers.
NODES = Group("nodes", "secrets", ("nodegate/nodes/",))
KEY_USAGE = Group("key-usage", "configmaps", ("nodegate/key-usage/",), USAGE_DAYS)
OTHER = Group("cluster", "secrets", ())
"""The group of all other keys, such as the cluster secret."""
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
    """The shard that holds `key`."""
    group = _group_of(key)
    day = _USAGE_DAY.match(key)
    number = int(day[1]) - 1 if day else zlib.crc32(key.encode(errors="surrogatepass"))
    return group.shards[number % group.count]


def shards_below(prefix: str) -> tuple[str, ...]:
    """The shards that can hold keys with `prefix`."""
    if _USAGE_DAY.match(prefix):
        return (shard_of(prefix),)
    narrower = (
        group for group in GROUPS if any(own != prefix and own.startswith(prefix) for own in group.prefixes)
    )
    return tuple(shard for group in (*narrower, _group_of(prefix)) for shard in group.shards)


def object_name(cluster: str, part: str) -> str:
    """The name of one of a cluster's objects. A cluster's name has no dot, so the names of two clusters' objects never
    collide."""
    return f"{cluster}.{part}"


def member_leases(cluster: str) -> tuple[str, ...]:
    return tuple(object_name(cluster, f"gateway-{number}") for number in range(MAX_GATEWAYS))


def role_rules(cluster: str) -> list[dict[str, list[str]]]:
    """The rules of the Role that the gateways need. Objects are created by server-side apply, because Kubernetes cannot
    restrict a POST to names. The Lease with the cluster's own name is the leader's."""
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
