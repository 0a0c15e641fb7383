"""Reports a block to HAProxy before the relay shows it to clients, so that their later reads are no older."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import aiohttp

from nodegate.common.model.clients import is_key_client, without_address
from nodegate.haproxy.contract import compat
from nodegate.haproxy.contract.headers import ANNOUNCED, CLIENT, CLIENT_NETWORK, POOL, REORG, SHOWN_TO
from nodegate.relay.reads import OWN_CLIENT, URL

MAX_HASH_DIGITS = 9_600
"""The digits of 800 hashes, which fit into a request head."""

MAX_CLIENTS = 100
MAX_CLIENTS_BYTES = 4000
"""In one announcement. With more, the block counts as seen by all clients."""

TIMEOUT = aiohttp.ClientTimeout(total=5)
"""Clients wait meanwhile. An HAProxy that is only overloaded must get the block before they do."""


def sessions_of(headers: Mapping[str, str]) -> str:
    """The client of a request, for an announcement: its address, followed by its key if it has one. Only the guard knows
    which of them is the session of its next request."""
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
    """Announce block `height` on HAProxy's socket at `path`, as seen by the `clients` (see `sessions_of`).

    `hashes` are as in `Block.hashes`, and begin with the block's own. `server` is the id and name of one that has it.
    `is_reorg`: the block replaces others that were announced."""
    block = f"{height} {hashes[:MAX_HASH_DIGITS]} {server}"
    headers = {CLIENT: OWN_CLIENT, POOL: pool}
    if len(clients) <= MAX_CLIENTS and len(sessions := " ".join(clients)) <= MAX_CLIENTS_BYTES:
        headers[SHOWN_TO] = sessions or "-"
    if is_reorg:
        headers[REORG] = "1"
    with suppress(aiohttp.ClientError, OSError, TimeoutError):
        # A new connection: after a reload, a kept-alive one would reach the old worker.
        async with aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(path))) as session:
            # The header's current and former names are tried in turn, because a request head cannot hold both values.
            for name in reversed(compat.names_of(ANNOUNCED)):
                async with session.get(URL, headers={**headers, name: block}, timeout=TIMEOUT) as response:
                    if response.status == HTTPStatus.NO_CONTENT:
                        return
