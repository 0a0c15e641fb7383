"""A driver with a real HAProxy under a policy, and clients that can come from any address."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Self
from unittest.mock import patch

import msgspec

from nodegate.base.documents import Document, parse
from nodegate.base.files.private import write_private
from nodegate.base.kind_files import active_kind_files
from nodegate.daemon import policies
from nodegate.daemon.policies import Policies
from nodegate.haproxy.config import build
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.model import Change, ChangeKind, Plan, Routing
from nodegate.model.holdings import Holdings
from nodegate.model.lanes import MAIN_LANE, backend_name
from nodegate.model.runtime_maps import HAS_HISTORY, HOLDINGS, SERVED
from nodegate.model.trust import Trust
from nodegate.policy.active import PolicyApplied
from nodegate.policy.document import LoadedPolicy
from nodegate.relay.members import Members
from nodegate.relay.server import serve
from support import new_address, until
from support.caches import cached_programs
from support.dataplane.dataplane_support import Answer, Node, Response, Rig, call, server

BEHIND = '[client]\ntrusted_proxies = ["127.0.0.0/8"]\n'
"""The tests come from the loopback: with this they can say which client they are."""

VERSION = {"X-IOTA-API-Version": "1"}

_USUAL_GLOBAL_LINES = build._global_lines
_loaded: dict[str, LoadedPolicy] = {}


@asynccontextmanager
async def running_relay(state: Path) -> AsyncIterator[None]:
    """The relay for the HAProxy of `state`, in this process."""
    paths = Paths(directory=state / "haproxy")
    stop = asyncio.Event()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(paths.new_subscriptions_socket))
        service = asyncio.create_task(serve(paths.directory, listener, stop))
        try:
            yield
        finally:
            stop.set()
            await service


def _one_thread() -> AbstractContextManager[object]:
    """Tests of a policy's rules assert the order of counters and log lines. With two threads, a request can overtake the
    end of the previous one. Tests of concurrency use `Rig` or `Gateway`, which have a thread for each core."""
    return patch.object(
        build, "_global_lines", lambda gateway: (("nbthread", "1"), *_USUAL_GLOBAL_LINES(gateway))
    )


def _cached_policies() -> AbstractContextManager[object]:
    """Within this block, a policy that an earlier rig has had is not validated again."""

    def load(kind: str, operator: Document | None) -> LoadedPolicy:
        if operator is None or active_kind_files().digests:
            return load_policy(kind, operator)
        if operator.text not in _loaded:
            _loaded[operator.text] = load_policy(kind, operator)
        return _loaded[operator.text]

    return patch.object(policies, "load_policy", load)


class PolicyRig(Rig):
    """One pool `main` of a kind under its shipped policy with `toml` over it."""

    sharing = Sharing()
    address = "192.0.2.1"
    """The client of `ask`, unless that is given another."""

    def __init__(
        self, toml: str = BEHIND, kind: str = "iri", gateway: Mapping[str, Any] | None = None, **pool: Any
    ) -> None:
        self.kind = kind
        self.main_traffic = adapters()[kind].traffic
        self.asked = 0
        self._trust = Trust()
        self._holdings: dict[str, Holdings] = {}
        self._service = AsyncExitStack()
        self._patches = ExitStack()
        self._toml = f'kind = "{kind}"\n{toml}'
        super().__init__({"pools": {"main": {"kind": kind, **pool}}, "gateway": dict(gateway or {})})

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        # The driver also generates the configuration by itself, to decide whether a new policy needs a reload.
        self._patches.enter_context(_one_thread())
        await self.start_relay()
        return self

    async def __aexit__(self, *details: object) -> None:
        self._patches.close()
        await self.stop_relay()
        await super().__aexit__(*details)

    async def set_owners(self, **owners: str) -> None:
        """Make these nodes third parties'. The others are trusted."""
        servers = {node.name: node.name for node in self.nodes}
        for node in self.nodes:
            node.is_typed = True
        chosen = frozenset(servers.keys() - owners.keys())
        self.main_traffic = replace(self.main_traffic, third_parties=True, chosen_nodes=chosen)
        await self.pass_()
        self._trust = Trust(trusted=chosen, owners=owners, voters=frozenset(owners))
        self._publish(Members(trust=self._trust, servers=servers))
        await self.driver.set_trust({"main": self._trust}, (await self.driver.running()).routing)

    async def set_archive(self, node: Node) -> None:
        """Tell HAProxy and the relay that only this node has all history, as the daemon does."""
        self._holdings = {node.name: Holdings(blocks=0)}
        entries = {"main": SERVED, f"{node.name}/main": HAS_HISTORY}
        await self.apply([Change(kind=ChangeKind.SET_MAP, why="test", map_name=HOLDINGS, entries=entries)])

    async def apply(self, changes: Iterable[Change], static: StaticConfig | None = None) -> tuple[str, ...]:
        """Also publishes the nodes in service for the relay, as the daemon does."""
        if not self._trust.owners:
            serving = [each for each in self.wanted.values() if each.backend == "pool_main" and each.is_up]
            servers = {each.name: server_name(each) for each in serving}
            self._publish(
                Members(servers=servers, backups=frozenset(each.name for each in serving if each.backup))
            )
        return await super().apply(changes, static)

    def _publish(self, members: Members) -> None:
        members = msgspec.structs.replace(members, holdings=self._holdings)
        write_private(self.driver.paths.members, msgspec.json.encode({"main": members}))

    async def stop_relay(self) -> None:
        await self._service.aclose()

    async def start_relay(self) -> None:
        await self._service.enter_async_context(running_relay(self.state))

    @asynccontextmanager
    async def case(self) -> AsyncIterator[Self]:
        """As `Rig.case`. Each test also gets a new relay, an empty head cache and a new `address`.

        The guard forgets nothing about a pool's chain. So a test needs a rig of its own if it reports heights, or if its nodes'
        responses name blocks. So does one that bans, sets owners or stops the relay."""
        self.address = new_address(10)
        self.asked = 0
        async with super().case():
            yield self

    async def _end_case(self) -> None:
        await self.stop_relay()
        await self.start_relay()
        await super()._end_case()
        if any(policy.cached for policy in self.shape.guarded.used):
            await self.driver.cache.purge()

    def configure(self) -> None:
        self.policies = Policies(self.settings, self.state / "policies", self.driver)
        file = self.state / "policies" / f"{self.kind}.toml"
        if not file.exists():
            file.parent.mkdir(exist_ok=True)
            file.write_text(self._toml)
        self.reshape()

    def reshape(self) -> StaticConfig:
        """The static config that a reconciliation would want now."""
        pools = {"main": self.kind}
        with cached_programs(), _cached_policies():
            guarded = replace(self.policies.guarded(pools), sharing=self.sharing)
        assert self.policies.faults == ()
        self.lanes = guarded.lanes_by_pool["main"]
        with _one_thread():
            self.shape = self.driver.static_config(pools, {"main": self.main_traffic}, guarded)
        return self.shape

    def driver_text(self) -> str:
        """The configuration file that HAProxy has."""
        return (self.state / "haproxy" / "haproxy.cfg").read_text(encoding="utf-8")

    async def serve(self, name: str = "one", answer: Answer | None = None) -> Node:
        """A node in every lane."""
        (node,) = await self.serve_all({name: answer})
        return node

    async def serve_all(self, answers: Mapping[str, Answer | None]) -> list[Node]:
        """Nodes with these names in every lane."""
        nodes = [await self.node(name, answer) for name, answer in answers.items()]
        await self.add(
            *(
                server(node, backend=backend_name("main", lane), maxconn=each.concurrency)
                for node in nodes
                for lane, each in self.lanes.items()
            )
        )
        return nodes

    async def pass_(self) -> tuple[str, ...]:
        """Update the maps and the static config, as a reconciliation does."""
        self.reshape()
        running = (await self.driver.running()).routing
        changes = [
            Change(kind=ChangeKind.SET_MAP, why="test", map_name=name, entries=entries)
            for name, entries in self.shape.maps.items()
            if running.maps.get(name) != entries
        ]
        if running.config_hash != self.shape.config_hash:
            changes.insert(0, Change(kind=ChangeKind.RELOAD, why="test", config_hash=self.shape.config_hash))
        wanted = Routing(config_hash=self.shape.config_hash, maps=self.shape.maps, servers=self.wanted)
        return await self.driver.apply(Plan(changes=tuple(changes)), wanted, self.shape)

    async def put(self, toml: str) -> PolicyApplied:
        """`nodegate policy apply` of this document."""
        return await self.policies.put(self.kind, parse(f'kind = "{self.kind}"\n{toml}', file="new.toml"))

    async def ask(
        self,
        body: bytes | str = "getNodeInfo",
        by: str | None = None,
        *,
        path: str = "/",
        method: str = "POST",
        **headers: str,
    ) -> Response:
        """One request on a connection of its own, from the client `by`."""
        data = body if isinstance(body, bytes) else call(body)
        sender = self.address if by is None else by
        given = {"X-Forwarded-For": sender, **VERSION} | {k.replace("_", "-"): v for k, v in headers.items()}
        self.asked += 1
        async with self.client() as client:
            return await client.send(method, path, data, {k: v for k, v in given.items() if v})

    async def last_line(self) -> dict[str, Any]:
        """The line of the last request that `ask` made; it is written a moment later."""
        lines: list[dict[str, Any]] = await until(self._all_lines, what="the access log has all requests")
        return lines[-1]

    def _all_lines(self) -> list[dict[str, Any]]:
        lines = self.lines()
        return lines if len(lines) >= self.asked else []


class PoolsRig(Rig):
    """Several pools, each with its kind's shipped policy or the file in its settings."""

    def __init__(self, pools: Mapping[str, Mapping[str, str]]) -> None:
        self.kinds = {name: pool["kind"] for name, pool in pools.items()}
        super().__init__({"pools": pools})

    def configure(self) -> None:
        self.policies = Policies(self.settings, self.state / "policies", self.driver)
        with cached_programs():
            guarded = self.policies.guarded(self.kinds)
        assert self.policies.faults == ()
        self.lanes = guarded.lanes_by_pool
        traffic = {name: adapters()[kind].traffic for name, kind in self.kinds.items()}
        self.shape = self.driver.static_config(self.kinds, traffic, guarded)

    async def serve_pools(self, **answers: Answer) -> dict[str, Node]:
        """One node in all lanes of each pool, with the pool's name."""
        nodes = {pool: await self.node(pool, answers.get(pool)) for pool in self.kinds}
        await self.add(
            *(
                server(node, backend=backend_name(pool, lane))
                for pool, node in nodes.items()
                for lane in self.lanes.get(pool, [MAIN_LANE])
            )
        )
        return nodes

    async def post(self, path: str, body: bytes, **headers: str) -> Response:
        async with self.client() as client:
            return await client.send("POST", path, body, headers)


def rule(response: Response) -> str:
    """The rule that a response names."""
    return response.headers.get("x-nodegate-rule", "")
