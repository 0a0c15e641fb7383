"""HAProxy's peers: their settings, and their state."""

from __future__ import annotations

import asyncio
from pathlib import Path

from nodegate.daemon.cluster.peers_tls import derive_pem
from nodegate.haproxy.config.cluster.forwarding import CHECKS_BACKEND
from nodegate.haproxy.config.firewall.sharing import Sharing
from support import TEST_TIMEOUT, until

LEARNED = 0x3
"""Both resynchronisations of a process are over, from its predecessor and from the others (PEERS_F_RESYNC_LOCAL
and PEERS_F_RESYNC_REMOTE in HAProxy's source). Before that it has nothing to hand over to a successor."""


def secured(folder: Path) -> Sharing:
    """The settings that all gateways of a forwarding cluster have in common."""
    pem = folder / "peers.pem"
    pem.write_bytes(derive_pem(b"secret"))
    return Sharing(certificate=str(pem), ca_file=str(pem), forwards=True)


async def show_peers(runtime_socket: Path) -> str:
    """The output of `show peers`."""
    return await _ask(runtime_socket, "show peers")


async def reachable_homes(runtime_socket: Path) -> int:
    """The number of gateways to which this one forwards clients."""
    return (await _ask(runtime_socket, f"show stat {CHECKS_BACKEND} 4 -1")).count(",UP,")


async def _ask(runtime_socket: Path, command: str) -> str:
    reader, writer = await asyncio.open_unix_connection(str(runtime_socket))
    try:
        writer.write(f"{command}\n".encode())
        await writer.drain()
        return (await reader.read()).decode()
    finally:
        writer.close()


async def until_learned(runtime_socket: Path, *, within: float = TEST_TIMEOUT) -> None:
    """HAProxy is connected to a peer and knows what the others know."""

    async def holds() -> bool:
        text = await show_peers(runtime_socket)
        flags = int(text.partition("flags=")[2].split()[0], 16)
        return "last_status=ESTA" in text and flags & LEARNED == LEARNED

    await until(holds, within=within, every=0.2, what="the peers have synchronised")
