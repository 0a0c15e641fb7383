"""A gateway with API keys, their plans and usage, a policy history and an audit log, on each kind of registry."""

from __future__ import annotations

from datetime import UTC, date, datetime
from typing import Any

import aiohttp

from nodegate.policy.values import key_hash
from nodegate.store.kubernetes.layout import CLUSTER_LABEL
from released.life import NOBODY
from support import until
from support.clients.keys import calls_by_method, outcome
from support.cluster.kubernetes import NAMESPACE, KubernetesCluster
from support.dataplane.rpc_nodes import rpc
from support.gateway import Gateway, quick_lab

SETTINGS = """
[alerts]
keep_days = 3650

[pools.main]
kind = "evm"
"""
POLICY = """
kind = "evm"
[client]
key_required = true
[methods.eth_gasPrice]
cost = {cost}
[methods.eth_getCode]
trusted_only = true
[methods.eth_getBalance]
prefer_trusted = true
[keys.in-policy]
hash = "{hash}"
trusted_only = true
"""
POLICY_SECRET = "ngk_" + "P" * 32
"""Of the key that the policy defines. Only a secret of this form is recognised in a URL."""
KEYS: dict[str, dict[str, Any]] = {
    "acme": {"note": "Müller & Söhne", "calls_per_month": 100_000, "per_10s": 500, "pools": ["main"]},
    "limited": {"methods": ["eth_chainId", "net_*"], "origins": ["https://*.example"], "quorum": 2},
    "rotated": {"expires_at": "2100-01-01T00:00:00Z"},
    "revoked": {},
    "on-plan": {"plan": "starter", "units_per_month": 70_000},
    "public": {"address_per_10s": 50, "address_per_1m": 200, "units_per_day": 9000},
    "exchange": {"trusted_only": True},
    "inheriting": {"plan": "custody"},
    "overriding": {"plan": "custody", "trusted_only": False},
    "tightened": {},
}
PLANS: dict[str, dict[str, Any]] = {
    "starter": {"per_10s": 2000, "units_per_month": 50_000, "methods": ["eth_*"], "note": "5 € monthly"},
    "custody": {"trusted_only": True},
    "retired": {"calls_per_day": 5},
}
CALLS = 7
_RESOURCES = ("secrets", "configmaps")


def gateway_on(registry: str = "") -> Gateway:
    """A gateway that is not started yet. `registry` is its `[registry]` table; empty: the embedded one."""
    cluster = '\n[cluster]\nname = "gw1"\n' if registry else ""
    return Gateway(toml=SETTINGS + registry + cluster, start=False)


def consul_table(url: str) -> str:
    return f'\n[registry]\nurl = "consul://{url.removeprefix("http://")}"\n'


async def fill(gateway: Gateway) -> dict[str, str]:
    """Issue, use, rotate and revoke keys on a running gateway, and change its policy. Returns the secrets by name."""
    for name, limits in PLANS.items():
        await gateway.api("POST", "/api/v1/plans", {"name": name, **limits})
    await gateway.api("DELETE", "/api/v1/plans/retired")
    secrets = {"in-policy": POLICY_SECRET}
    for name, settings in KEYS.items():
        secrets[name] = (await gateway.api("POST", "/api/v1/keys", {"name": name, **settings}))["secret"]
    await gateway.api("PATCH", "/api/v1/keys/tightened", {"trusted_only": True})
    for cost in (7, 9):
        policy = POLICY.format(cost=cost, hash=key_hash(POLICY_SECRET.encode()))
        await gateway.api("PUT", "/api/v1/policies/evm", {"toml": policy, "file": "evm.toml"})
    await _use(gateway, secrets["acme"])
    secrets["before rotation"] = secrets["rotated"]
    secrets["rotated"] = (await gateway.api("POST", "/api/v1/keys/rotated/rotate", {"grace_seconds": 0}))[
        "secret"
    ]
    await gateway.api("DELETE", "/api/v1/keys/revoked")
    node = {"id": "eu-1", "url": f"http://{NOBODY}", "kind": "evm", "labels": {"region": "eu"}}
    await gateway.api("POST", "/api/v1/nodes", node)
    return secrets


async def _use(gateway: Gateway, secret: str) -> None:
    async with quick_lab() as lab, aiohttp.ClientSession() as session:
        (node,) = await lab.start(1, "evm")
        await gateway.api("POST", "/api/v1/nodes", {"id": "lab", "url": node.url, "kind": "evm"})
        await gateway.until_serving("lab")
        assert [await outcome(session, f"{gateway.url}/{secret}") for _ in range(CALLS)] == [""] * CALLS

        async def is_counted() -> bool:
            return sum((await calls_by_method(gateway)).values()) == CALLS

        await until(is_counted, what="the calls are counted")
        await gateway.api("DELETE", "/api/v1/nodes/lab")
        await gateway.until_removed("lab")


async def shared_state(gateway: Gateway, secrets: dict[str, str]) -> dict[str, Any]:
    """What the registry holds, as the API reports it, and the rule that refuses each secret."""
    keys = (await gateway.api("GET", "/api/v1/keys"))["keys"]
    for key in keys:
        del key["calls_today"], key["calls_this_month"], key["units_today"], key["units_this_month"]
    nodes = await gateway.nodes()
    async with aiohttp.ClientSession() as session:
        unknown = rpc("no_such_method")  # refused after the key is checked, so it adds no usage
        rules = {
            name: await outcome(session, f"{gateway.url}/{key}", unknown) for name, key in secrets.items()
        }
        rules["none"] = await outcome(session, gateway.url)
    return {
        "keys": keys,
        "plans": (await gateway.api("GET", "/api/v1/plans"))["plans"],
        "refusals": rules,
        "usage": (await gateway.api("GET", "/api/v1/usage?by=day&by=key&by=pool&by=method&since=2020-01-01"))[
            "rows"
        ],
        "policy history": (await gateway.api("GET", "/api/v1/policies/evm/history"))["revisions"],
        "labels": {name: node["labels"] for name, node in nodes.items()},
    }


async def audit_log(gateway: Gateway) -> list[dict[str, Any]]:
    events: list[dict[str, Any]] = (await gateway.api("GET", "/api/v1/events?actor=any&limit=1000"))["events"]
    return events


def without_expired_usage(state: dict[str, Any], days: int) -> dict[str, Any]:
    """A recorded `shared_state` less the usage that a gateway which keeps it for `days` may have deleted by now."""
    today = datetime.now(UTC).date()
    usage = [row for row in state["usage"] if (today - date.fromisoformat(row["day"])).days < days - 1]
    return state | {"usage": usage}


def read_objects(cluster: KubernetesCluster) -> dict[str, list[dict[str, Any]]]:
    """The cluster's Secrets and ConfigMaps by resource, without what the API server adds."""
    found = {}
    for resource in _RESOURCES:
        path = f"/api/v1/namespaces/{NAMESPACE}/{resource}?labelSelector={CLUSTER_LABEL}={cluster.name}"
        found[resource] = cluster.server.call("GET", path)["items"]
        for item in found[resource]:
            for field in ("uid", "resourceVersion", "creationTimestamp", "managedFields"):
                del item["metadata"][field]
    return found


def write_objects(cluster: KubernetesCluster, objects: dict[str, list[dict[str, Any]]]) -> None:
    """Create the result of `read_objects` under the name of `cluster`."""
    for resource, items in objects.items():
        for item in items:
            metadata = item["metadata"]
            metadata["name"] = metadata["name"].replace(metadata["labels"][CLUSTER_LABEL], cluster.name)
            metadata["labels"][CLUSTER_LABEL] = cluster.name
            cluster.server.call("POST", f"/api/v1/namespaces/{NAMESPACE}/{resource}", item)
