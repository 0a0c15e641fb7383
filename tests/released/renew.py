"""`python -m released.renew`: what the nodegate that is imported promises and keeps, as files for `test_released.py`."""

from __future__ import annotations

import asyncio
import io
import sys
import tarfile
from collections.abc import Awaitable, Callable
from pathlib import Path

from nodegate import __version__
from released import life
from released.surface import surface
from support.consul import ConsulAgent, consul_binary
from support.gateway import Gateway
from support.portal_rig import MailServer

UNKEPT = ("admin", "lock")
"""Names in a state directory that belong to the running process."""


def packed(state: Path) -> bytes:
    """A state directory without its sockets and logs, and without whose it is."""
    buffer = io.BytesIO()

    def kept(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if (
            not (member.isdir() or member.isfile())
            or member.name.endswith(".log")
            or Path(member.name).name in UNKEPT
        ):
            return None
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        return member

    with tarfile.open(fileobj=buffer, mode="w:xz", preset=9) as archive:
        archive.add(state, arcname=".", filter=kept)
    return buffer.getvalue()


async def lived(
    gateway: Gateway, fill: Callable[[], Awaitable[None]], recall: Callable[[Gateway], Awaitable[object]]
) -> tuple[bytes, str]:
    """The state directory of a gateway that was filled and stopped, and what it knows when it is started again."""
    async with gateway:
        await gateway.start()
        await fill()
        state = packed(gateway.state)
        await gateway.start()
        return state, life.as_text(await recall(gateway))


async def renew(folder: Path) -> None:
    """Write all files of this version into its folder."""
    (folder / "surface.txt").write_text("\n".join(surface()) + "\n", "utf-8")
    with MailServer() as mails:
        gateway = life.alone(mails.port, scales=True)
        state, knows = await lived(gateway, lambda: life.fill(gateway, mails), life.remembered)
    (folder / "alone.tar.xz").write_bytes(state)
    (folder / "alone.json").write_text(knows, "utf-8")
    consul_binary()
    with ConsulAgent() as agent:
        member = life.on_consul(agent.url.removeprefix("http://"))
        state, knows = await lived(member, lambda: life.fill_cluster(member), life.shared)
        (folder / "keys.json").write_text(life.as_text(life.keys_of(agent)), "utf-8")
    (folder / "consul.tar.xz").write_bytes(state)
    (folder / "consul.json").write_text(knows, "utf-8")


if __name__ == "__main__":
    version = Path(__file__).parent / __version__
    version.mkdir(exist_ok=True)
    asyncio.run(renew(version))
    print(f"{__version__} is written", file=sys.stderr)
