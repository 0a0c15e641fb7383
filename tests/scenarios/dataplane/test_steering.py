"""`servers.steer` inverts the hash of HAProxy's ring, which no release promises to keep. So each supported one is tried."""

from __future__ import annotations

import asyncio
import subprocess
from importlib.resources import files
from pathlib import Path
from random import Random

import aiohttp
import pytest

from nodegate.haproxy.config.backend.server_names import MAX_SERVER_ID
from nodegate.haproxy.contract.variables import Var
from nodegate.haproxy.runtime.binary import find_haproxy
from support import free_port, until
from support.dataplane.haproxies import ALL_VERSIONS, haproxy

pytestmark = pytest.mark.scenario

SERVERS = 1000
"""The largest pool with all guarantees."""

WEIGHTS = (1, 2, 100, 256)
FIRST_ID = 123_456

PRELUDE = f"""
local match, concat, Var = string.match, table.concat, {{ HASH_KEY = "{Var.HASH_KEY}" }}
"""
"""What servers.lua needs of the files before it, for steering."""

ACTION = """
core.register_action("steer", { "tcp-res" }, function(txn) servers.steer(txn, txn:get_var("txn.wanted")) end)
"""

CONFIG = """
global
    lua-load {directory}/steer.lua
defaults
    mode http
    timeout client 60s
    timeout connect 60s
    timeout server 60s
frontend nodes
    bind 127.0.0.1:{failing}
    bind 127.0.0.1:{working}
    http-request return status 502 if {{ dst_port {failing} }}
    http-request return status 200
listen lane
    bind 127.0.0.1:{port}
    balance hash var({hash_key})
    hash-type consistent
    retries 1
    retry-on 502
    option redispatch 1
    tcp-response inspect-delay 60s
    tcp-response content lua.steer if {{ status 502 }}
    http-request set-var(txn.wanted) req.hdr_val(wanted)
    http-response set-header reached %[srv_id]
    use-server first if TRUE
    server first 127.0.0.1:{failing} id {first_id}
"""
"""The first attempt of each request fails, and its one retry is steered to the server id in the header `wanted`."""


def server_ids(seed: int) -> list[int]:
    """Both ends, the neighbours of each power of two, and random ones."""
    edges = {2**bit + offset for bit in range(MAX_SERVER_ID.bit_length() + 1) for offset in (-1, 0, 1)}
    candidates = [*sorted(edges), *Random(seed).sample(range(1, MAX_SERVER_ID + 1), 2 * SERVERS)]
    valid = (each for each in dict.fromkeys(candidates) if 0 < each <= MAX_SERVER_ID and each != FIRST_ID)
    return list(valid)[:SERVERS]


def write_config(directory: Path, port: int, ids: list[int]) -> Path:
    source = files("nodegate.haproxy.config.retries").joinpath("servers.lua").read_text()
    (directory / "steer.lua").write_text(PRELUDE + source + ACTION)
    working = free_port()
    lane = CONFIG.format(
        directory=directory,
        port=port,
        failing=free_port(),
        working=working,
        hash_key=Var.HASH_KEY,
        first_id=FIRST_ID,
    )
    servers = (
        f"    server s{number} 127.0.0.1:{working} id {number} weight {WEIGHTS[index % len(WEIGHTS)]}\n"
        for index, number in enumerate(ids)
    )
    config = directory / "haproxy.cfg"
    config.write_text(lane + "".join(servers))
    return config


@pytest.mark.parametrize("name", ALL_VERSIONS)
async def test_a_steered_retry_reaches_every_server_of_a_large_lane(
    name: str, seed: int, tmp_path: Path
) -> None:
    binary = find_haproxy(haproxy(name))
    ids = server_ids(seed)
    port = free_port()
    config = write_config(tmp_path, port, ids)
    process = await asyncio.create_subprocess_exec(
        binary.path, "-db", "-n", "100", "-f", config, env=binary.full_environment(), stdin=subprocess.DEVNULL
    )
    try:
        async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:

            async def reached(wanted: int) -> int:
                async with session.get("/", headers={"wanted": str(wanted)}) as response:
                    return int(response.headers.get("reached", 0))

            async def is_listening() -> bool:
                assert process.returncode is None, "HAProxy has refused the configuration"
                try:
                    await reached(ids[0])
                except aiohttp.ClientConnectionError:
                    return False
                return True

            await until(is_listening, what="HAProxy listens")
            missed = [wanted for wanted in ids if await reached(wanted) != wanted]
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()
    assert missed == []
