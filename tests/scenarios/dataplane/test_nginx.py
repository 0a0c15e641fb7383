"""A gateway behind real nginx, with the configuration from the guide."""

from __future__ import annotations

import asyncio
import io
import json
import shutil
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
import pytest

from support import TEST_TIMEOUT, free_port, until
from support.certificates import Authority
from support.clients.keys import add_key
from support.dataplane.rpc_nodes import NONCE, encoded, rpc
from support.gateway import QUICK, Gateway, quick_lab
from support.manual import Page

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin") or ""

pytestmark = [
    pytest.mark.scenario,
    pytest.mark.skipif(not NGINX, reason="nginx is missing: apt-get install nginx-light"),
]

CLIENT = "127.0.0.7"
HOST = "rpc.example.org"
MAIN_CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    client_body_temp_path temp;
    proxy_temp_path temp;
    fastcgi_temp_path temp;
    uwsgi_temp_path temp;
    scgi_temp_path temp;
    access_log nginx-access.log;
    include rpc.conf;
}
"""


@asynccontextmanager
async def nginx_before(gateway: Gateway, certificate: str) -> AsyncIterator[int]:
    """Run nginx in the gateway's directory. Yields its port."""
    port = free_port()
    home = gateway.home
    own_values = {
        "127.0.0.1:14267": gateway.listen,
        "listen 443": f"listen 127.0.0.1:{port}",
        "/etc/ssl/rpc/fullchain.pem": "rpc.pem",
        "/etc/ssl/rpc/privkey.pem": "rpc.pem",
    }
    (block,) = Page.read("guides/behind-a-proxy.md").replace(own_values).blocks("nginx")
    (home / "rpc.pem").write_text(certificate)
    (home / "rpc.conf").write_text(block)
    (home / "nginx.conf").write_text(MAIN_CONFIG)
    process = await asyncio.create_subprocess_exec(NGINX, "-p", home, "-c", "nginx.conf", "-e", "stderr")

    def is_listening() -> bool:
        assert process.returncode is None
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        await until(is_listening, what="nginx listens")
        yield port
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()


async def test_calls_large_bodies_and_subscriptions_pass_through_nginx_with_their_client() -> None:
    authority = Authority()
    trust = ssl.create_default_context(cadata=authority.pem)
    toml = f'{QUICK}[gateway]\ntrusted_proxies = ["127.0.0.1"]\n'
    blob_transaction = rpc("eth_sendRawTransaction", "0x" + "00" * 800_000)
    async with quick_lab() as lab:
        (node,) = await lab.start(1, "evm")
        async with (
            Gateway([node], toml=toml) as gateway,
            nginx_before(gateway, authority.issue(HOST)) as port,
            aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(ssl=trust, local_addr=(CLIENT, 0)),
                # nginx appends the real address.
                headers={"X-Forwarded-For": "192.0.2.66", "Content-Type": "application/json"},
            ) as session,
        ):
            await gateway.until_serving(node.id)
            secret = (await add_key(gateway, "acme")).rpartition("/")[2]
            url = f"https://127.0.0.1:{port}/{secret}"
            for body in (NONCE, blob_transaction):
                async with session.post(
                    url, data=io.BytesIO(encoded(body)), server_hostname=HOST
                ) as response:
                    assert (response.status, response.headers["X-Nodegate-Node"]) == (200, node.id)
            async with session.ws_connect(url, server_hostname=HOST) as websocket:
                await websocket.send_json(rpc("eth_subscribe", "newHeads"))
                subscription = (await websocket.receive_json(timeout=TEST_TIMEOUT))["result"]
                head = await websocket.receive_json(timeout=TEST_TIMEOUT)
                assert head["params"]["subscription"] == subscription

            def logged() -> list[dict[str, str]]:
                return [json.loads(line) for line in (gateway.state / "access.log").read_text().splitlines()]

            methods = {NONCE["method"], "eth_sendRawTransaction", "eth_subscribe"}
            await until(lambda: methods <= {line["method"] for line in logged()})
            senders = {(line["client"], line["peer"], line["key"]) for line in logged()}
            assert senders == {(CLIENT, "127.0.0.1", "acme")}
            assert secret not in (gateway.home / "nginx-access.log").read_text()
