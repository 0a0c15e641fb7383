"""API keys, usage, policy history and the audit log that a release stored are all there in this version."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from nodegate.nodes.registry.kubernetes.layout import USAGE_DAYS
from released import customers
from released.records import lost, of_each_release_with, read_json, unpack
from support import until
from support.cluster.consul import ConsulAgent, consul_binary
from support.cluster.kubernetes import ApiServer
from support.gateway import Gateway

pytestmark = [pytest.mark.scenario, of_each_release_with("customers.json")]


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


async def test_a_new_gateway_reads_the_keys_in_consul(release: Path) -> None:
    recorded = read_json(release / "customers-consul.json")
    consul_binary()
    with ConsulAgent() as agent:
        for key, value in recorded["registry"].items():
            agent.put("/v1/txn", [{"KV": {"Verb": "set", "Key": key, "Value": value}}])
        async with customers.gateway_on(customers.consul_table(agent.url)) as gateway:
            await gateway.start()
            await until_complete(gateway, recorded)


async def test_a_new_gateway_reads_the_objects_in_kubernetes(release: Path) -> None:
    recorded = read_json(release / "customers-kubernetes.json")
    with ApiServer() as server:
        cluster = server.cluster()
        customers.write_objects(cluster, recorded["registry"])
        async with customers.gateway_on(cluster.toml) as gateway:
            await gateway.start()
            await until_complete(gateway, recorded, USAGE_DAYS)
