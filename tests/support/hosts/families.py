"""A private network whose hosts lack an address family, or lose one.

    async with dual_stack(folder, 2) as net:
        net.limit(Mode.IPV6_ONLY)
        port = await net.publish(node.url)     # the hosts reach it at services.test
        await net.run(net.hosts[0], "check", f"http://{SERVICES}:{port}")

The test keeps both families. The names `services.test` (the test) and `hostN.test` have addresses of both,
whatever the mode.
"""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from nodegate.base.net.addresses import host_port
from nodegate.base.net.families import own_families
from support import TEST_TIMEOUT, free_port
from support.gateway import NODEGATE, Gateway, Said
from support.hosts.netlab import NOBODY, Host, Net, network, why_not
from support.namespaces import private_network

SERVICES = "services.test"
OWN_IPV6 = "2001:db8::ffff"
CLIENTS = 14267
ADMIN = 9780

_WITH_HOSTS_FILE = ("unshare", "--mount", "sh", "-ec", 'mount --bind "$0" /etc/hosts; exec "$@"')


class Mode(StrEnum):
    DUAL_STACK = "dual-stack"
    IPV6_ONLY = "ipv6-only"
    NO_IPV4_LOOPBACK = "no-ipv4-loopback"
    IPV6_DISABLED = "ipv6-disabled"
    IPV6_SILENT = "ipv6-silent"
    IPV4_SILENT = "ipv4-silent"

    @property
    def has_ipv4(self) -> bool:
        return self in {Mode.DUAL_STACK, Mode.IPV6_DISABLED, Mode.IPV6_SILENT}


@dataclass
class DualStack:
    """The hosts. `mode` is the last one set."""

    net: Net
    hosts_file: Path
    stack: AsyncExitStack
    mode: Mode = Mode.DUAL_STACK

    @property
    def hosts(self) -> tuple[Host, ...]:
        return self.net.hosts

    def ipv6_of(self, host: Host) -> str:
        return f"2001:db8::{self.hosts.index(host) + 1}"

    def name_of(self, host: Host) -> str:
        return f"host{self.hosts.index(host) + 1}.test"

    def address_of(self, host: Host) -> str:
        """An address of the host that works."""
        return host.address if self.mode.has_ipv4 else self.ipv6_of(host)

    def limit(self, mode: Mode) -> None:
        """Take a family away from all hosts. The packets of a silent one go to a machine that does not exist."""
        self.mode = mode
        for host in self.hosts:
            others = [each for each in self.hosts if each is not host]
            silent = {
                Mode.IPV4_SILENT: [self.net.address, *(each.address for each in others)],
                Mode.IPV6_SILENT: [OWN_IPV6, *map(self.ipv6_of, others)],
            }
            for address in silent.get(mode, ()):
                _ip(f"-n {host.name} neighbour replace {address} lladdr {NOBODY} dev eth0 nud permanent")
            if mode in {Mode.IPV6_ONLY, Mode.NO_IPV4_LOOPBACK}:
                _ip(f"-n {host.name} -4 address flush dev eth0")
            if mode is Mode.NO_IPV4_LOOPBACK:
                _ip(f"-n {host.name} -4 address flush dev lo")
            if mode is Mode.IPV6_DISABLED:
                self.set_ipv6(host, "conf/all/disable_ipv6")

    def set_ipv6(self, host: Host, setting: str) -> None:
        """Turn on one of the kernel's IPv6 settings."""
        host.run("sh", "-c", f"echo 1 > /proc/sys/net/ipv6/{setting}").check_returncode()

    def add_client(self, address: str) -> None:
        """Give the test a further IPv6 address in 2001:db8::/32, which it uses only when it binds it."""
        _ip(f"address add {address}/128 dev {self.net.interface} nodad preferred_lft 0")

    async def publish(self, url: str) -> int:
        """A port at all addresses of `SERVICES` that leads to a server on the test's loopback."""
        port = free_port()
        passing_on = partial(_pass_on, urlsplit(url).port)
        server = await asyncio.start_server(passing_on, [self.net.address, OWN_IPV6], port)
        self.stack.callback(server.close)
        return port

    def prefix(self, host: Host) -> tuple[str, ...]:
        """The start of a command line that runs in the host, with the network's names."""
        return ("ip", "netns", "exec", host.name, *_WITH_HOSTS_FILE, str(self.hosts_file))

    async def run(self, host: Host, *arguments: str) -> Said:
        """Run a `nodegate` command in the host."""
        return await self.run_program(host, *NODEGATE, *arguments)

    async def run_program(self, host: Host, *command: str) -> Said:
        done = await asyncio.to_thread(
            subprocess.run,
            (*self.prefix(host), *command),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=TEST_TIMEOUT,
        )
        return Said(done.returncode, done.stdout, done.stderr)


class GatewayInHost(Gateway):
    """A gateway that has not started yet. `options` has its listen addresses; by default they are of both families."""

    def __init__(self, net: DualStack, host: Host, **more: Any) -> None:
        super().__init__(start=False, **more)
        self.net = net
        self.host = host
        self.prefix = net.prefix(host)
        self.options = ("--listen", f"[::]:{CLIENTS}", "--admin", f"[::]:{ADMIN}")
        self.reach_at(net.address_of(host))

    def reach_at(self, address: str) -> None:
        self.admin = host_port(address, ADMIN)
        self.url = f"http://{host_port(address, CLIENTS)}"

    @property
    def command(self) -> tuple[str, ...]:
        return ("up", "--config", str(self.config), "--state", str(self.state), *self.options)

    async def cli(self, *arguments: str, stdin: str = "") -> Said:
        return await self.net.run(self.host, *arguments, "--state", str(self.state))

    async def succeed(self, *arguments: str) -> str:
        """The output of a command that must succeed."""
        said = await self.cli(*arguments)
        assert said.code == 0, (arguments, said)
        return said.out


@asynccontextmanager
async def dual_stack(folder: Path, count: int = 1) -> AsyncIterator[DualStack]:
    """`count` hosts with both families. Skips the test where they cannot be made."""
    if reason := why_not(("unshare",)):
        pytest.skip(reason)
    if not own_families().has_ipv6_loopback:
        pytest.skip("needs IPv6")
    async with AsyncExitStack() as stack:
        stack.enter_context(private_network())
        _ip("link set lo up")
        net = DualStack(stack.enter_context(network(count)), folder / "hosts", stack)
        _ip(f"address add {OWN_IPV6}/32 dev {net.net.interface} nodad")
        names = {"127.0.0.1": "localhost", "::1": "localhost", OWN_IPV6: SERVICES, net.net.address: SERVICES}
        for host in net.hosts:
            _ip(f"-n {host.name} address add {net.ipv6_of(host)}/32 dev eth0 nodad")
            names |= dict.fromkeys((net.ipv6_of(host), host.address), net.name_of(host))
        net.hosts_file.write_text("".join(f"{address} {name}\n" for address, name in names.items()))
        yield net


async def _pass_on(port: int | None, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with suppress(OSError), closing(sink):
            while data := await source.read(65_536):
                sink.write(data)
                await sink.drain()

    with suppress(OSError, asyncio.CancelledError), closing(writer):
        from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, to_server), copy(from_server, writer))


def _ip(command: str) -> None:
    subprocess.run(["ip", *command.split()], check=True)
