"""Requests between gateways, and their authentication."""

from __future__ import annotations

import time
from collections.abc import Mapping

import aiohttp
import pytest
from aiohttp import web

from nodegate.daemon.cluster import link as module
from nodegate.daemon.cluster.link import (
    MAX_CLOCK_SKEW,
    NONCE_HEADER,
    SIGNATURE_HEADER,
    TIME_HEADER,
    Link,
    request_signature,
)
from nodegate.errors import Malformed, NodegateError, Refused, Unavailable
from support import free_port, running, until


def a_link(place: str, secret: bytes = b"s") -> Link:
    async def known() -> bytes:
        return secret

    return Link(place, known)


async def test_a_request_is_served_if_its_signature_and_its_time_are_valid() -> None:
    async def answer(query: Mapping[str, str]) -> tuple[bytes, str]:
        return f"{query['after']}!".encode(), "state"

    place = f"127.0.0.1:{free_port()}"
    server = a_link(place)
    async with aiohttp.ClientSession() as session, running(server.serve("/x", answer)):

        async def asked(link: Link = server, path: str = "/x?after=7") -> tuple[bytes, str] | NodegateError:
            try:
                return await link.request(session, place, path)
            except NodegateError as error:
                return error

        async def answers() -> bool:
            return not isinstance(await asked(), Unavailable)

        await until(answers, what="the link listens")
        assert await asked() == (b"7!", "state")
        for address in ("192.0.2.1:14269", "[2001:db8::1]:14269", "[fe80::1%wg0]:14269"):
            assert await asked(path=f"/x?after={address}") == (f"{address}!".encode(), "state")
        wrong_secret = await asked(a_link(place, b"other"))
        assert isinstance(wrong_secret, Refused)
        assert "different secrets" in str(wrong_secret)
        assert isinstance(await asked(path="/y"), Malformed)
        assert await status(session, f"http://{place}", {}) == 403
        for ahead, expected in (
            (0, 200),
            (5 - MAX_CLOCK_SKEW, 200),
            (-5 - MAX_CLOCK_SKEW, 403),
            (5 + MAX_CLOCK_SKEW, 403),
        ):
            moment = f"{time.time() + ahead:.3f}"
            signature = request_signature(b"s", path="/x?after=7", time=moment, nonce="n")
            headers = {TIME_HEADER: moment, NONCE_HEADER: "n", SIGNATURE_HEADER: signature}
            assert await status(session, f"http://{place}", headers) == expected


async def status(session: aiohttp.ClientSession, url: str, headers: Mapping[str, str]) -> int:
    async with session.get(f"{url}/x?after=7", headers=headers) as response:
        return response.status


async def test_a_response_that_is_oversized_or_signed_with_another_secret_is_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "MAX_RESPONSE_BYTES", 10)
    bodies = {"/long": b"x" * 11, "/unsigned": b"x" * 10}

    async def respond(request: web.BaseRequest) -> web.Response:
        return web.Response(body=bodies[request.path])

    place = f"127.0.0.1:{free_port()}"
    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    await web.TCPSite(runner, *place.split(":")).start()
    async with aiohttp.ClientSession() as session:
        with pytest.raises(Malformed, match="status 200 with 11 bytes"):
            await a_link(place).request(session, place, "/long")
        with pytest.raises(Refused, match="signs with another secret"):
            await a_link(place).request(session, place, "/unsigned")
    await runner.cleanup()
