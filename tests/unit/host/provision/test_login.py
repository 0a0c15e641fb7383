"""How an operator gets into a host afterwards."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from nodegate.host.doctor.hosts import PENALTY_HINT
from nodegate.host.provision import login
from nodegate.host.provision.document import Fleet
from nodegate.host.provision.login import SshLogin, find_logins, remember_port
from nodegate.host.provision.reading import read_fleet
from support import TEST_TIMEOUT, free_port
from support.packages import needs_program

FLEET = """\
[ssh]
user = "ops"
known_hosts = "known_hosts"

[[hosts]]
name = "a"
address = "192.0.2.1"
"""


@pytest.mark.parametrize("end", ["", "\n"])
@needs_program("ssh")
def test_a_hosts_key_is_known_for_its_new_port_and_no_other_entry_is_lost(tmp_path: Path, end: str) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "id"], cwd=tmp_path, check=True)
    key = " ".join((tmp_path / "id.pub").read_text().split()[:2])
    before = [f"192.0.2.1 {key}", f"192.0.2.2 {key}"]
    (tmp_path / "known_hosts").write_text("\n".join(before) + end)
    (tmp_path / "fleet.toml").write_text(FLEET)
    source = read_fleet(tmp_path / "fleet.toml")
    for _ in range(2):
        remember_port(source, source.fleet.hosts[0])
    assert (tmp_path / "known_hosts").read_text().splitlines() == [*before, f"[192.0.2.1]:19522 {key}"]


@asynccontextmanager
async def listener(greeting: bytes, *, closes: bool = False) -> AsyncIterator[int]:
    """Says `greeting` to everybody; empty: nothing, as a port whose packets are dropped."""
    held: list[asyncio.StreamWriter] = []

    async def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        held.append(writer)
        writer.write(greeting)
        if closes:
            writer.close()

    server = await asyncio.start_server(greet, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        for writer in held:
            writer.close()
        server.close()
        await server.wait_closed()


async def found(port: int, first: int) -> SshLogin | str:
    fleet = Fleet.model_validate(
        {
            "ssh": {"user": "admin", "first_user": "root", "port": port, "first_port": first},
            "hosts": [{"name": "node1", "address": "127.0.0.1"}],
        }
    )
    async with asyncio.timeout(TEST_TIMEOUT):
        return (await find_logins(fleet, fleet.hosts))[0]


async def test_a_hardened_host_is_entered_without_waiting_for_its_closed_port(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(login, "BANNER_TIMEOUT", 3600)
    async with listener(b"SSH-2.0-x\r\n") as port, listener(b"") as silent:
        assert await found(port, silent) == SshLogin(user="admin", port=port)


async def test_a_bare_host_is_entered_by_its_first_port() -> None:
    async with listener(b"SSH-2.0-x\r\n") as first:
        assert await found(free_port(), first) == SshLogin(user="root", port=first)


async def test_an_unreachable_host_is_reported_with_the_failure_of_each_port() -> None:
    async with (
        listener(b"220 mail\r\n") as mail,
        listener(b"") as silent,
        listener(b"", closes=True) as closed,
    ):
        said = await found(mail, silent)
        turned_away = await found(free_port(), closed)
    assert isinstance(said, str)
    assert f"port {mail}: the service on that port is not SSH" in said
    assert f"port {silent}: no response in {login.BANNER_TIMEOUT:g} s" in said
    assert f"port {closed}: {PENALTY_HINT}" in str(turned_away)
