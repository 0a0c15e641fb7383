"""A client's credentials reach the trusted nodes of a pool, and never its third parties."""

from __future__ import annotations

from typing import Any

import pytest

from support import until
from support.dataplane.rpc_nodes import NONCE, rpc
from support.nodes.mixed_pool import CLIENTS, FORMS, mixed_pool
from support.nodes.volunteer import CLIENT

pytestmark = pytest.mark.scenario

LOGIN = {"Authorization": "Bearer letmein"}
TENANT = {"X-Tenant": "letmein"}


async def test_a_request_with_credentials_goes_to_own_nodes_in_every_form() -> None:
    async with mixed_pool() as pool:
        await pool.keep_few_clients()
        for name, body in FORMS.items():
            for headers in (LOGIN, TENANT):
                assert await pool.served(headers, body) == len(pool.clients), name
                assert pool.seen == ({True}, set()), name
                assert sum(len(node.seen) for node in pool.own) >= len(pool.clients), name
        for client in pool.clients:
            headers = {**CLIENT, **LOGIN, "X-Forwarded-For": client}
            async with pool.session.ws_connect(pool.gateway.url, headers=headers) as socket:
                await socket.send_json(NONCE)
                assert "result" in await socket.receive_json()
        assert pool.seen == ({True}, set())


@pytest.mark.parametrize("toml", ["", 'policy = "off"\n'])
async def test_a_volunteer_gets_one_pseudonym_for_each_client_and_no_address(toml: str) -> None:
    async with mixed_pool(toml=toml) as pool:
        await pool.keep_few_clients()
        for body in FORMS.values():
            await pool.served({"True-Client-IP": "192.0.2.99", "Forwarded": "for=192.0.2.99"}, body)
        for name in (
            "X-Remote-Host",
            "CloudFront-Viewer-City",
            "X-Vercel-IP-City",
            "X-Password",
            "X-Client-Cert",
        ):
            await pool.served({name: "192.0.2.99"})
        # Without a policy, all clients behind a proxy count as one.
        assert (0 if toml else 1) < len(pool.volunteer.addresses) <= len(pool.clients)
        assert all(each.startswith("2001:db8:") for each in pool.volunteer.addresses), (
            pool.volunteer.addresses
        )


async def test_the_gateways_own_api_key_is_no_credential_for_nodes() -> None:
    origin = "https://dapp.example"  # the clients of such a key are spread by their addresses
    async with mixed_pool() as pool:
        issued = await pool.gateway.api("POST", "/api/v1/keys", {"name": "dapp", "origins": [origin]})
        headers = {"Authorization": f"Bearer {issued['secret']}", "Origin": origin}
        assert await pool.served(headers) == len(CLIENTS)
        assert pool.volunteer.seen


@pytest.mark.parametrize(
    ("kind", "toml", "request_"),
    [
        ("evm", "", (NONCE,)),
        ("evm", 'policy = "off"\n', (NONCE,)),
        ("rebased", "", (rpc("iota_getLatestCheckpointSequenceNumber"),)),
        ("hornet", "", (None, "/api/core/v2/info")),
        ("http", "", (None, "/health")),
    ],
    ids=["evm", "no policy", "rebased", "hornet", "http"],
)
async def test_no_failover_takes_credentials_to_a_third_party(kind: str, toml: str, request_: Any) -> None:
    headers = LOGIN | TENANT
    async with mixed_pool(kind, toml) as pool:
        pool.own[0].is_failing = True
        assert await pool.served(headers, *request_) == len(CLIENTS)
        assert pool.seen == ({True}, set())

        pool.own[1].is_failing = True
        await pool.served(headers, *request_)
        assert not any(pool.volunteer.seen)

        await pool.stop_own_nodes()

        async def is_served_by_the_volunteer() -> bool:
            count = await pool.served(headers, *request_)
            assert not any(pool.volunteer.seen)
            return count == len(CLIENTS)

        await until(is_served_by_the_volunteer, every=0.2)


async def test_credentials_reach_neither_a_standby_nor_a_node_that_has_become_a_third_party() -> None:
    async with mixed_pool() as pool:
        await pool.gateway.api("PATCH", "/api/v1/nodes/own-1?wait=60", {"ownership": "third-party"})
        await pool.gateway.api("PATCH", "/api/v1/nodes/own-2?wait=60", {"tier": 2})

        async def is_served_without_them() -> bool:
            return await pool.served(LOGIN) == len(CLIENTS) and not pool.own[1].seen

        await until(is_served_without_them, every=2)
        assert not any(pool.own[0].seen + pool.volunteer.seen)
