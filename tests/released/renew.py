"""`python -m released.renew`: records the stored state and the interface of the nodegate that is imported."""

from __future__ import annotations

import asyncio
import io
import json
import lzma
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from nodegate import __version__
from nodegate.keys.usage.sharing import SYNC_INTERVAL
from released import customers, filters, handovers, host, life, pools, transient, verdicts
from released.community import community
from released.interface import RECORD, documented_interface
from released.json_types import json_types
from support.cluster.consul import ConsulAgent, consul_binary
from support.cluster.kubernetes import ApiServer
from support.daemon.portal_rig import MailServer
from support.dataplane.cache_rig import CacheRig
from support.gateway import Gateway, ids, quick_lab

UNKEPT = ("admin", "lock")
"""Names in a state directory that belong to the running process."""


def packed(state: Path) -> bytes:
    """A state directory without its sockets, logs, copies of the guard, and file owners."""
    buffer = io.BytesIO()

    def kept(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if (
            not (member.isdir() or member.isfile())
            or member.name.endswith((".log", ".so"))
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
    """Write all samples of this version into its folder, and replace the record of the interface."""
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
    await record_customers(folder)
    await record_community(folder)
    await record_transient(folder)
    await record_pools(folder)
    record_host(folder)
    (folder / "handovers.json").write_text(life.as_text(handovers.samples()), "utf-8")
    _write_compressed(folder / "verdicts.json.xz", list(verdicts.record()))
    await record_interface()


async def record_community(folder: Path) -> None:
    """Write the files that `test_community.py` and `test_node_lists.py` read."""
    async with community(on_fixed_ports=True) as both:
        await both.start()
        await both.fill()
        (folder / "community.json").write_text(life.as_text(await both.remembered()), "utf-8")
        (folder / "node-lists.json").write_text(life.as_text(await both.exports()), "utf-8")
        for name, gateway in both.gateways.items():
            await gateway.interrupt()
            (folder / f"community-{name}.tar.xz").write_bytes(packed(gateway.state))


async def record_transient(folder: Path) -> None:
    """Write the files that `test_transient.py` reads."""
    async with quick_lab() as lab, Gateway(await lab.start(1, "beacon"), policy=transient.POLICY) as gateway:
        await gateway.until_serving(*ids(lab.nodes))
        recorded = await transient.fill(gateway)
        await gateway.interrupt()
        (folder / "transient.tar.xz").write_bytes(packed(gateway.state))
    (folder / "transient.json").write_text(life.as_text(recorded), "utf-8")

    async with quick_lab() as lab, Gateway(await lab.start(1, "evm")) as gateway:
        (folder / "filters.json").write_text(life.as_text(await filters.fill(gateway)), "utf-8")

    async with CacheRig() as rig:
        await transient.add_nodes(rig)
        for call in transient.CACHED:
            await rig.until_stored(call)
        await rig.stop_relay()
        (folder / "cache.tar.xz").write_bytes(packed(rig.state / "cache"))


async def record_pools(folder: Path) -> None:
    """Write the files that `test_pools.py` reads."""
    async with pools.nodes_on_fixed_ports(), Gateway(toml=pools.SETTINGS) as gateway:
        await pools.fill(gateway)
        recorded = {"settings": pools.SETTINGS, "events": await pools.events(gateway)}
        await gateway.interrupt()
        (folder / "pools.tar.xz").write_bytes(packed(gateway.state))
    (folder / "pools.json").write_text(life.as_text(recorded), "utf-8")


def record_host(folder: Path) -> None:
    """Write the file that `test_host.py` reads."""
    with tempfile.TemporaryDirectory() as root:
        host.fill(Path(root))
        (folder / "host.tar.xz").write_bytes(packed(Path(root)))


async def record_interface() -> None:
    """Write the files that `test_interface.py` reads."""
    (RECORD / "names.txt").write_text("\n".join(documented_interface()) + "\n", "utf-8")
    _write_compressed(RECORD / "json-types.json.xz", await json_types())


def _write_compressed(file: Path, document: object) -> None:
    file.write_bytes(lzma.compress(json.dumps(document, indent=1).encode()))


async def record_customers(folder: Path) -> None:
    """Write the files that `test_customers.py` reads."""
    async with customers.gateway_on() as gateway:
        recorded = await _with_customers(gateway)
        recorded["audit log"] = await customers.audit_log(gateway)
        backup = await gateway.cli("backup", str(gateway.home / "backup.tar.gz"))
        assert backup.code == 0, backup.err
        await gateway.terminate()
        (folder / "customers-backup.tar.gz").write_bytes((gateway.home / "backup.tar.gz").read_bytes())
        (folder / "customers.tar.xz").write_bytes(packed(gateway.state))
    (folder / "customers.json").write_text(life.as_text(recorded), "utf-8")

    with ConsulAgent() as agent:
        async with customers.gateway_on(customers.consul_table(agent.url)) as gateway:
            recorded = await _with_customers(gateway)
            recorded["registry"] = life.keys_of(agent)
    (folder / "customers-consul.json").write_text(life.as_text(recorded), "utf-8")

    with ApiServer() as server:
        cluster = server.cluster()
        async with customers.gateway_on(cluster.toml) as gateway:
            recorded = await _with_customers(gateway)
            await gateway.terminate()
            recorded["registry"] = customers.read_objects(cluster)
    (folder / "customers-kubernetes.json").write_text(life.as_text(recorded), "utf-8")


async def _with_customers(gateway: Gateway) -> dict[str, Any]:
    await gateway.start()
    secrets = await customers.fill(gateway)
    await asyncio.sleep(2 * SYNC_INTERVAL)  # nothing reports that the last usage has reached the registry
    return {"secrets": secrets, "state": await customers.shared_state(gateway, secrets)}


if __name__ == "__main__":
    version = Path(__file__).parent / __version__
    version.mkdir()  # a release's record is never overwritten
    (version / "commit").write_bytes(subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=version))
    asyncio.run(renew(version))
    print(f"{__version__} is written", file=sys.stderr)
