"""Announces a new block to HAProxy before the relay sends that block to subscribers. HAProxy can then keep their later
reads away from nodes that do not have the block yet."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

import aiohttp

from nodegate.haproxy.contract.headers import ANNOUNCED, CLIENT, CLIENT_NETWORK, POOL, REORG, SHOWN_TO
from nodegate.model.clients import is_key_client, without_address
from nodegate.relay.reads import OWN_CLIENT, URL

MAX_HASH_DIGITS = 9_600
"""The size limit, in hex digits, for the abbreviated block and transaction hashes that the relay sends to HAProxy when
it announces a new block. It allows 800 hashes, which fit into one header; further ones are left out."""

MAX_CLIENTS = 100
MAX_CLIENTS_BYTES = 4000
"""The size limit for the header in which the relay lists, for HAProxy, the subscribers that are about to receive a new
block. If the list is longer, the relay omits the header, and HAProxy's monotonic reads assume that all clients have
seen the block."""

TIMEOUT = aiohttp.ClientTimeout(total=5)
"""The timeout for announcing a block to HAProxy. It is long although subscribers wait meanwhile, because even an
overloaded HAProxy must learn of the block before they do."""


def sessions_of(headers: Mapping[str, str]) -> str:
    """Return a client's identities for monotonic reads: its address and, after a space, its API key if it has one.

    HAProxy remembers a client's floor under one of the two. The relay cannot know which, so it reports new blocks for
    both."""
    client_id = headers[CLIENT_NETWORK]
    if is_key_client(client_id):
        return f"{headers[CLIENT]} {without_address(client_id)}"
    return headers[CLIENT]


async def announce_block(
    path: Path,
    pool: str,
    *,
    height: int,
    hashes: str,
    clients: Collection[str],
    server: str = "",
    is_reorg: bool = False,
) -> None:
    """Report to HAProxy that clients are about to see a block. Failures are ignored.

    - `path`: HAProxy's socket.
    - `hashes`: the concatenated prefixes of the block's hash and of its transactions' hashes.
    - `clients`: the clients that will see the block, each as `sessions_of` returns it.
    - `server`: HAProxy's id and name of a server that has the block.
    - `is_reorg`: whether the block replaces others that were announced."""
    headers = {CLIENT: OWN_CLIENT, POOL: pool, ANNOUNCED: f"{height} {hashes[:MAX_HASH_DIGITS]} {server}"}
    if len(clients) <= MAX_CLIENTS and len(sessions := " ".join(clients)) <= MAX_CLIENTS_BYTES:
        headers[SHOWN_TO] = sessions or "-"
    if is_reorg:
        headers[REORG] = "1"
    with suppress(aiohttp.ClientError, OSError, TimeoutError):
        # Each announcement opens a new connection, because after a reload a kept-alive one would reach the old worker.
        async with aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(path))) as session:
            (await session.get(URL, headers=headers, timeout=TIMEOUT)).release()
