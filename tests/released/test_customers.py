"""API keys, usage, policy history and the audit log that a release stored are all there in this version."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.store.kubernetes.layout import USAGE_DAYS
from released import customers
from released.records import lost, of_each_release_with, read_json, unpack
from support import until
from support.clients.keys import outcome
from support.cluster.consul import ConsulAgent, consul_binary
from support.cluster.kubernetes import ApiServer
from support.dataplane.rpc_nodes import ADDRESS, rpc
from support.gateway import Gateway, quick_lab

pytestmark = [pytest.mark.scenario, of_each_release_with("customers.json")]

RULES_WITH_ONLY_A_VOLUNTEER = {
    "acme": "",
    "exchange": "no-node",
    "inheriting": "no-node",
    "overriding": "",
    "tightened": "no-node",
    "in-policy": "no-node",
}
"""By key, the rule that refuses its calls; empty if they are served."""


async def until_complete(gateway: Gateway, recorded: dict[str, Any], usage_days: int = 365) -> None:
    expected = customers.without_expired_usage(recorded["state"], usage_days)
    missing: list[str] = []

    async def is_complete() -> bool:
        missing[:] = lost(expected, await customers.shared_state(gateway, recorded["secrets"]))
        return not missing

    try:
        await until(
            is_complete, within=60, every=2.0
        )  # slowly, or the refusals would get this address banned
    except AssertionError:
        raise AssertionError(f"missing: {missing}") from None


async def check_keys(gateway: Gateway, secrets: dict[str, str]) -> None:
    """The stored keys are enforced, and one can be revoked."""
    async with aiohttp.ClientSession() as session:
        if "exchange" in secrets:  # `trusted_only` came with 0.8.0
            await _check_trusted_only(gateway, session, secrets)
        await gateway.api("DELETE", "/api/v1/keys/acme")

        async def is_revoked() -> bool:
            return await outcome(session, f"{gateway.url}/{secrets['acme']}") == "key-revoked"

        await until(is_revoked, what="the revoked key is refused", every=0.5)


async def _check_trusted_only(
    gateway: Gateway, session: aiohttp.ClientSession, secrets: dict[str, str]
) -> None:
    # A change rewrites the record in this version's format, which must not lose the setting.
    for name in ("tightened", "overriding"):
        await gateway.api("PATCH", f"/api/v1/keys/{name}", {"note": "changed after the upgrade"})
    urls = {name: f"{gateway.url}/{secrets[name]}" for name in RULES_WITH_ONLY_A_VOLUNTEER}
    async with quick_lab() as lab:
        node = await lab.add("evm")
        labels = {"volunteer": "anna", "probation": "passed"}
        record = {"id": "volunteer", "url": node.url, "kind": "evm", "labels": labels}
        await gateway.api("POST", "/api/v1/nodes", record)
        await gateway.until_serving("volunteer")
        rules = {name: await outcome(session, url) for name, url in urls.items()}
        assert rules == RULES_WITH_ONLY_A_VOLUNTEER
        assert await outcome(session, urls["acme"], rpc("eth_getCode", ADDRESS, "latest")) == "no-node"
        assert await outcome(session, urls["acme"], rpc("eth_getBalance", ADDRESS, "latest")) == ""


@pytest.mark.parametrize("source", ["state directory", "backup"])
async def test_the_embedded_registry_opens_whole(release: Path, source: str) -> None:
    recorded = read_json(release / "customers.json")
    async with customers.gateway_on() as gateway:
        if source == "backup":
            restored = await gateway.cli("restore", str(release / "customers-backup.tar.gz"))
            assert restored.code == 0, restored.err
        else:
            unpack(release / "customers.tar.xz", gateway.state)
        await gateway.start()
        await until_complete(gateway, recorded)
        assert lost(recorded["audit log"], await customers.audit_log(gateway)) == []
        await check_keys(gateway, recorded["secrets"])
        await gateway.restart()
        async with aiohttp.ClientSession() as session:
            assert await outcome(session, f"{gateway.url}/{recorded['secrets']['acme']}") == "key-revoked"


async def test_a_new_gateway_reads_the_keys_in_consul(release: Path) -> None:
    recorded = read_json(release / "customers-consul.json")
    consul_binary()
    with ConsulAgent() as agent:
        for key, value in recorded["registry"].items():
            agent.put("/v1/txn", [{"KV": {"Verb": "set", "Key": key, "Value": value}}])
        async with customers.gateway_on(customers.consul_table(agent.url)) as gateway:
            await gateway.start()
            await until_complete(gateway, recorded)
            await check_keys(gateway, recorded["secrets"])


@pytest.fixture(scope="module")
def server() -> Iterator[ApiServer]:
    with ApiServer() as server:
        yield server


async def test_a_new_gateway_reads_the_objects_in_kubernetes(release: Path, server: ApiServer) -> None:
    recorded = read_json(release / "customers-kubernetes.json")
    cluster = server.cluster()
    customers.write_objects(cluster, recorded["registry"])
    async with customers.gateway_on(cluster.toml) as gateway:
        await gateway.start()
        await until_complete(gateway, recorded, USAGE_DAYS)
        await check_keys(gateway, recorded["secrets"])
