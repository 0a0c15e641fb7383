"""Everything that Neutron has, in all projects, read without nodegate's inventory."""

from __future__ import annotations

from typing import Any

from cloud.client import cloud_of
from support.shared import Facts

COLLECTIONS = (
    "address-groups", "address-scopes", "floatingips", "networks", "ports", "qos/policies", "rbac-policies", "routers",
    "security-groups", "security-group-rules", "subnetpools", "subnets", "trunks",
)  # fmt: skip


def snapshot(facts: Facts) -> dict[str, Any]:
    """All attributes of all resources, by id."""
    found = {}
    with cloud_of(facts["rc"]["admin"]) as admin:
        paths = list(COLLECTIONS)
        paths += [f"floatingips/{each.id}/port_forwardings" for each in admin.network.ips()]
        for path in paths:
            member = path.rpartition("/")[2].replace("-", "_")
            for each in admin.network.get(f"/{path}").json()[member]:
                found[each["id"]] = _ordered(each)
    return found


def _ordered(value: Any) -> Any:
    """Neutron returns lists in no fixed order."""
    if isinstance(value, dict):
        return {name: _ordered(value[name]) for name in sorted(value)}
    if isinstance(value, list):
        return sorted(map(_ordered, value), key=repr)
    return value
