"""A certificate's challenge reaches the gateway that has asked for it, whichever one receives it."""

import asyncio

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nodegate.haproxy.config.frontend.acme import FORWARDED_HEADER
from support import free_port
from support.gateway import QUICK, Gateway

pytestmark = pytest.mark.scenario

CHALLENGE = "/.well-known/acme-challenge/"


def peer(token, otherwise):
    """Another gateway, whose ACME client has this token. It responds to others with the status `otherwise`."""

    async def respond(request):
        assert FORWARDED_HEADER in request.headers
        return (
            web.Response(text=f"{token}.key")
            if request.path == CHALLENGE + token
            else web.Response(status=otherwise)
        )

    return RawTestServer(respond)


async def test_concurrent_challenges_find_their_gateways_past_a_dead_one_and_are_forwarded_only_once():
    acme = f"127.0.0.1:{free_port()}"
    async with peer("one", 404) as first, peer("two", 502) as second, aiohttp.ClientSession() as session:
        peers = [f"127.0.0.1:{port}" for port in (first.port, free_port(), second.port)]

        async def fetch(base, token, headers=None):
            async with session.get(base + CHALLENGE + token, headers=headers) as response:
                return await response.text() if response.status == 200 else None

        async with Gateway(toml=f'[gateway]\nacme = "{acme}"\nacme_peers = {peers}\n{QUICK}') as gateway:
            for base in (f"http://{acme}", gateway.url) * 10:
                tokens = ["one", "two"] * 5
                assert await asyncio.gather(*(fetch(base, each) for each in tokens)) == [
                    f"{each}.key" for each in tokens
                ]
                assert await fetch(base, "unknown") is None
                assert await fetch(base, "one", {FORWARDED_HEADER: "forwarded"}) is None
