"""Restrictions of access in a cluster whose registry or gateways fail."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import ClientSession

from nodegate.store.kubernetes.layout import shard_of, shards_below
from nodegate.store.kubernetes.shard import DATA_KEY
from support import until
from support.clients.keys import outcome
from support.cluster.consul import ConsulAgent
from support.cluster.gateways import members, running
from support.cluster.kubernetes import NAMESPACE, ApiServer, KubernetesCluster
from support.gateway import QUICK, Gateway

pytestmark = pytest.mark.scenario

WARNING = "not confirmed this change"


@pytest.fixture(scope="module")
def server() -> Iterator[ApiServer]:
    with ApiServer() as server:
        yield server


@pytest.fixture
def consul() -> Iterator[ConsulAgent]:
    with ConsulAgent(durable=True) as agent:
        yield agent


def on_consul(agent: ConsulAgent) -> str:
    return f'\n[registry]\nurl = "consul://{agent.url.removeprefix("http://")}"\n'


@asynccontextmanager
async def two_gateways(registry: str) -> AsyncIterator[list[Gateway]]:
    """Gateways a and b, which know each other. `registry` is their `[registry]` table."""
    watchdog = "\n[gateway]\nwatchdog_timeout = 3600\n"  # a stopped daemon stays stopped
    gateways = members("ab", f'{QUICK}kind = "evm"\n{registry}{watchdog}')
    async with running(*gateways):

        async def both_are_alive() -> bool:
            rows = (await gateways[0].api("GET", "/api/v1/gateways"))["gateways"]
            return [row["alive"] for row in rows] == [True, True]

        await until(both_are_alive, every=0.1)
        yield gateways


async def add_key(gateway: Gateway) -> str:
    return str((await gateway.api("POST", "/api/v1/keys", {"name": "acme"}))["secret"])


async def refusal(gateway: Gateway, secret: str = "") -> str:
    async with ClientSession() as session:
        return await outcome(session, f"{gateway.url}/{secret}")


async def until_refused(gateway: Gateway, rule: str, secret: str = "") -> None:
    async def is_refused() -> bool:
        return await refusal(gateway, secret) == rule

    await until(is_refused, what=f"the rule {rule} applies", every=0.1)


async def until_confirmed(gateway: Gateway, *command: str) -> None:
    """Repeat a command until it prints no warning: on a busy machine, a confirmation can be late."""

    async def is_confirmed() -> bool:
        result = await gateway.cli(*command)
        assert result.code == 0 or WARNING in result.err, result.err
        return WARNING not in result.err

    await until(is_confirmed, what=f"{command} is confirmed")


@pytest.mark.parametrize("registry", ["consul", "kubernetes"])
async def test_a_restriction_is_enforced_on_every_gateway_that_its_command_does_not_name(
    registry: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    if registry == "consul":
        table = on_consul(request.getfixturevalue("consul"))
    else:
        table = request.getfixturevalue("server").cluster().toml
    policy = tmp_path / "evm.toml"
    policy.write_text('kind = "evm"\n[client]\nkey_required = true\n')

    async with two_gateways(table) as (a, b):
        secret = await add_key(a)
        await until_confirmed(a, "keys", "revoke", "acme")
        assert await refusal(b, secret) == "key-revoked"
        await until_confirmed(a, "policy", "apply", str(policy))
        assert await refusal(b) == "key-required"
        await until_confirmed(a, "clients", "ban", "127.0.0.1")
        assert await refusal(b) == "banned"

        async def names_b(*commands: tuple[str, ...]) -> None:
            for command in commands:
                result = await a.cli(*command, "--json")
                assert result.code == 0, result.err
                assert result.json
                assert "warning: gateway b " in result.err, command
                assert WARNING in result.err

        assert b.process is not None
        b.process.send_signal(signal.SIGSTOP)  # its HAProxy keeps serving
        await asyncio.gather(
            names_b(
                ("keys", "rotate", "acme"),
                ("keys", "set", "acme", "--per-day", "5"),
            ),
            names_b(("clients", "ban", "192.0.2.9")),
            names_b(("policy", "reset", "evm"), ("policy", "rollback", "evm")),
        )
        revoked = await a.cli("keys", "revoke", "acme")
        assert (revoked.code, "gateway b " in revoked.err) == (4, True)
        assert (
            "key/acme was changed, but gateway b"
            in (await a.cli("events", "--kind", "change-at-risk", "--json")).out
        )


async def test_a_ban_survives_a_restart_without_the_registry_until_it_is_lifted(consul: ConsulAgent) -> None:
    async with two_gateways(on_consul(consul)) as (a, b):
        await until_confirmed(a, "clients", "ban", "127.0.0.1")
        await b.interrupt()
        await a.api("DELETE", "/api/v1/bans/127.0.0.1")
        consul.kill()
        await b.start()
        assert await refusal(b) == "banned"
        consul.start()

        async def is_lifted() -> bool:
            return not (await b.api("GET", "/api/v1/bans"))["bans"]

        await until(is_lifted, every=0.1)


async def test_an_unreadable_secret_does_not_hold_back_the_revocation_of_a_key_in_another(
    server: ApiServer,
) -> None:
    cluster = server.cluster()
    other = min(set(shards_below("nodegate/api-keys/")) - {shard_of("nodegate/api-keys/acme")})
    async with two_gateways(cluster.toml) as (a, b):
        secret = await add_key(a)
        await until_confirmed(a, "keys", "set", "acme", "--per-day", "1000")
        server.call("PATCH", cluster.path("secrets", other), {"data": {DATA_KEY: "AAAA"}})
        await b.until_fault("API keys cannot be read")
        await a.api("DELETE", "/api/v1/keys/acme")
        await until_refused(b, "key-revoked", secret)


def throttle(cluster: KubernetesCluster) -> None:
    """Have API Priority and Fairness admit one request of these gateways at a time, and reject the others."""
    flow_control = "/apis/flowcontrol.apiserver.k8s.io/v1"
    metadata = {"metadata": {"name": cluster.name}}
    limited = {"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}}
    level = {"type": "Limited", "limited": limited}
    rule = {
        "subjects": [
            {"kind": "ServiceAccount", "serviceAccount": {"namespace": NAMESPACE, "name": cluster.name}}
        ],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}],
    }
    schema = {
        "matchingPrecedence": 500,
        "priorityLevelConfiguration": {"name": cluster.name},
        "rules": [rule],
    }
    cluster.server.call("POST", f"{flow_control}/prioritylevelconfigurations", metadata | {"spec": level})
    cluster.server.call("POST", f"{flow_control}/flowschemas", metadata | {"spec": schema})


async def test_gateways_start_and_share_a_revocation_while_the_api_server_throttles_them(
    server: ApiServer,
) -> None:
    cluster = server.cluster()
    throttle(cluster)
    async with two_gateways(cluster.toml) as (a, b):
        secret = await add_key(a)
        await a.api("DELETE", "/api/v1/keys/acme")
        await until_refused(b, "key-revoked", secret)
    metrics = server.request("GET", "/metrics")[1].decode()
    assert f'apiserver_flowcontrol_rejected_requests_total{{flow_schema="{cluster.name}"' in metrics
