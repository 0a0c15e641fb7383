"""Pools with trusted nodes and volunteers, whose clients send a call that has `prefer_trusted`."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from aiohttp import ClientError, ClientSession, TCPConnector

from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.haproxy.contract.paths import Paths
from nodegate.model import Seconds
from support.dataplane.rpc_nodes import rpc
from support.gateway import Gateway, declared, ids, poll, quick_lab
from support.nodes.ailing import AilingNode, ailing_node, dropping_link
from support.nodes.grpcnode import EXECUTION, SERVICE, grpc
from support.nodes.iota_wallet import Wallet

GRACE_SECONDS = 10
MEASURED_SECONDS = 12
CALL_INTERVAL = 2
CLIENT_TIMEOUT = 10
OWN_CLIENTS, OTHER_CLIENTS = 2, 8
"""The clients whose sticky node is the trusted one, and those of volunteers."""
LARGE = 40_000
"""Bytes of padding with which a request exceeds HAProxy's buffer."""

RECIPIENT = "0x" + "5e" * 32
EXECUTE = "iota_executeTransactionBlock"
DRY_RUN = "iota_dryRunTransactionBlock"
SETTINGS = (
    '[gateway]\ntrusted_proxies = ["127.0.0.1"]\naccess_log = false\n[probe]\ninterval = 1.0\ntimeout = 5.0\n'
)

_numbers = count(1)


@dataclass(frozen=True)
class Call:
    """A preferred call. `methods` are its names in the policy, and clients send it in each of the `forms` in turn."""

    kind: str
    name: str
    methods: Sequence[str]
    forms: Sequence[str] = ("plain", "large")
    is_shipped: bool = True

    def policy(self, *, is_preferred: bool) -> str:
        names = () if is_preferred is self.is_shipped else self.methods
        lines = (f"methods.{name}.prefer_trusted = {json.dumps(is_preferred)}\n" for name in names)
        return f'kind = "{self.kind}"\n' + "".join(lines)


EXECUTION_CALL = Call("rebased", EXECUTE, [EXECUTE], ("plain", "changes", "large"))
DRY_RUN_CALL = Call("rebased", DRY_RUN, [DRY_RUN], ("plain", "batch", "large"))
CALLS = (
    EXECUTION_CALL,
    DRY_RUN_CALL,
    Call("rebased-grpc", "ExecuteTransactions", ["execute"]),
    Call("rebased-grpc", "SimulateTransactions", ["simulate"]),
    Call("rebased-graphql", "executeTransactionBlock", ["query"]),
    Call("rebased-graphql", "dryRunTransactionBlock", ["query"]),
    Call(
        "evm",
        "eth_getTransactionCount",
        ["eth_getTransactionCount"],
        ("plain", "batch", "websocket"),
        is_shipped=False,
    ),
)


class Failed(Exception):
    """A client has got an error."""


@dataclass
class Pool:
    """A trusted node and three others, which clients reach under the host name `name`."""

    name: str
    call: Call
    nodes: Sequence[AilingNode]
    session: ClientSession
    trusted: int = 1
    """The number of trusted nodes. They come first, and the others are volunteers'."""
    timeout: float = CLIENT_TIMEOUT
    address: str = ""
    key: str = ""
    own_clients: list[str] = field(default_factory=list)
    other_clients: list[str] = field(default_factory=list)
    late_errors: list[tuple[str, str]] = field(default_factory=list)
    """The client and error of each failed call that has started after the grace period."""

    @property
    def own(self) -> AilingNode:
        return self.nodes[0]

    @property
    def volunteers_calls(self) -> int:
        return sum(node.ailment.calls for node in self.nodes[self.trusted :])

    def toml(self) -> str:
        text = f'[pools.{self.name}]\nhosts = ["{self.name}"]\npolicy = "policy.toml"\n'
        text += declared(self.nodes[: self.trusted], self.name)
        for node in self.nodes[self.trusted :]:
            text += (
                declared([node], self.name)
                + f'labels = {{ volunteer = "{node.id}", probation = "passed" }}\n'
            )
        return text

    async def find_clients(self) -> None:
        self.own_clients, self.other_clients = [], []
        while len(self.own_clients) < OWN_CLIENTS or len(self.other_clients) < OTHER_CLIENTS:
            client = "10.{}.{}.1".format(*divmod(next(_numbers), 256))
            node = await self._sticky_node(client)
            if node == self.own.id:
                self.own_clients.append(client)
            elif node in ids(self.nodes[self.trusted :]):
                self.other_clients.append(client)
        del self.own_clients[OWN_CLIENTS:], self.other_clients[OTHER_CLIENTS:]

    async def congest(self, delay: Callable[[bytes], float], nodes: Sequence[AilingNode] = ()) -> None:
        """Have these nodes, or else all, take `delay` seconds for the call."""
        for node in nodes or self.nodes:
            node.ailment.delay = delay
            await node.enter("congested")

    async def endure(self, state: str) -> None:
        """Put the trusted node into `state`, and have all clients call at a steady rate, without waiting."""

        async def send(start: float, client: str, form: str) -> None:
            await asyncio.sleep(start)
            if (error := await self.error_of(client, form)) and start >= GRACE_SECONDS:
                self.late_errors.append((client, error))

        await self.own.enter(state)
        await asyncio.gather(*(send(*each) for each in self._schedule()))

    async def error_of(self, client: str, form: str = "plain", mark: str = "") -> str:
        """Send the call with `mark` in its body, and describe its error; "" if it succeeds."""
        try:
            async with asyncio.timeout(self.timeout):
                await self._send(client, form, mark)
        except (Failed, TimeoutError, ClientError, grpc.RpcError) as error:
            return " ".join(f"{form}: {error!r}".split())[:200]
        return ""

    async def post(self, client: str, document: Any, padding: int = 0) -> tuple[Any, str]:
        """Return the response and its node. Raises Failed."""
        headers = self._headers(client) | {"Content-Type": "application/json"}
        body = json.dumps(document) + " " * padding
        async with self.session.post(f"http://{self.address}/", data=body, headers=headers) as response:
            text = await response.text()
        return _checked(text, response.status), response.headers.get("X-Nodegate-Node", "")

    def _schedule(self) -> Iterator[tuple[float, str, str]]:
        """Yield each call's start, client and form."""
        half = OTHER_CLIENTS // 2
        first, second = self.own_clients
        clients = [first, *self.other_clients[:half], second, *self.other_clients[half:]]
        for turn in range((GRACE_SECONDS + MEASURED_SECONDS) // CALL_INTERVAL):
            for place, client in enumerate(clients):
                form = self.call.forms[(turn + place) % len(self.call.forms)]
                yield CALL_INTERVAL * (turn + place / len(clients)), client, form

    def _headers(self, client: str) -> dict[str, str]:
        key = {"X-Api-Key": self.key} if self.key else {}
        return {"Host": self.name, "X-Forwarded-For": client, "Cache-Control": "no-cache", **key}

    async def _sticky_node(self, client: str) -> str:
        if self.call.kind == "rebased-grpc":
            return await self._grpc(client, f"/{SERVICE}/GetServiceInfo", b"")
        reads = {
            "rebased": rpc("iota_getChainIdentifier"),
            "rebased-graphql": {"query": "{chainIdentifier}"},
            "evm": rpc("eth_getBalance", RECIPIENT[:42], "latest"),
        }
        return (await self.post(client, reads[self.call.kind]))[1]

    async def _grpc(self, client: str, path: str, message: bytes) -> str:
        # On a shared connection, a large request that waits in a queue would hold up the others.
        options = (("grpc.default_authority", self.name), ("grpc.use_local_subchannel_pool", 1))
        async with grpc.aio.insecure_channel(self.address, options) as channel:
            key = (("x-api-key", self.key),) if self.key else ()
            call = channel.unary_unary(path)(message, metadata=(("x-forwarded-for", client), *key))
            await call
            return str((await call.initial_metadata()).get("x-nodegate-node"))

    async def _send(self, client: str, form: str, mark: str) -> None:
        name = self.call.name
        padding = LARGE if form == "large" else 0
        if self.call.kind == "rebased-grpc":
            await self._grpc(client, f"/{EXECUTION}/{name}", name.encode() + bytes(padding))
            return
        document = await self._document(client, form)
        if mark:
            document["id"] = mark
        if form == "websocket":
            async with self.session.ws_connect(
                f"ws://{self.address}/", headers=self._headers(client)
            ) as socket:
                await socket.send_json(document)
                _checked(await socket.receive_str())
        else:
            await self.post(
                client, [document, document | {"id": 2}] if form == "batch" else document, padding
            )

    async def _document(self, client: str, form: str) -> dict[str, Any]:
        name = self.call.name
        if self.call.kind == "rebased-graphql":
            return {"query": f'{{{name}(txBytes: "") {{errors}}}}'}
        if self.call.kind == "evm":
            return rpc(name, f"0x{next(_numbers):040x}", "latest")
        wallet = Wallet(next(_numbers).to_bytes(32))
        coins, _ = await self.post(client, rpc("iotax_getCoins", wallet.address))
        transaction, signatures = wallet.pay(coins["result"]["data"][0], RECIPIENT, 5)
        if name == "iota_devInspectTransactionBlock":
            return rpc(name, wallet.address, transaction)
        if name == DRY_RUN:
            return rpc(name, transaction)
        return rpc(
            name, transaction, signatures, {"showEffects": True, "showBalanceChanges": form == "changes"}
        )


def _checked(text: str, status: int = 200) -> Any:
    if status != 200 or '"error":' in text or '"errors":' in text:
        raise Failed(status, text)
    return json.loads(text)


@asynccontextmanager
async def pools_of(
    call: Call,
    policy: str,
    pool_names: Sequence[str],
    ailing: str = "",
    trusted: int = 1,
    *,
    may_drop: bool = False,
) -> AsyncIterator[tuple[Gateway, dict[str, Pool]]]:
    """One gateway with these pools. Their nodes can fail the call, or else the method `ailing`. With `may_drop`, trusted
    nodes also have the state `dropping`."""
    async with AsyncExitStack() as stack:
        lab = await stack.enter_async_context(quick_lab(interval=Seconds(0.5)))
        session = await stack.enter_async_context(ClientSession(connector=TCPConnector(limit=0)))
        pools = {}
        for name in pool_names:
            names = (f"{name}-{each}" for each in ("own", "anna", "bert", "cora"))
            starting = [ailing_node(lab, call.kind, each, ailing or call.name) for each in names]
            pools[name] = Pool(
                name, call, [await stack.enter_async_context(each) for each in starting], session, trusted
            )
            for node in pools[name].nodes[:trusted] if may_drop else ():
                await stack.enter_async_context(dropping_link(node))
        tables = "".join(pool.toml() for pool in pools.values())
        gateway = Gateway(toml=SETTINGS + tables)
        (gateway.home / "policy.toml").write_text(policy)
        await stack.enter_async_context(gateway)
        for pool in pools.values():
            await gateway.until_serving(*ids(pool.nodes))
            pool.address = gateway.listen

        async def are_level() -> bool:
            return "deprioritised" not in str([row["reasons"] for row in (await gateway.nodes()).values()])

        async def have_clients() -> bool:
            """A busy machine can make a node seem slow for a while. Its clients would pass for other nodes' meanwhile."""
            await poll(are_level, what="no node is deprioritised")
            await asyncio.gather(*(pool.find_clients() for pool in pools.values()))
            return await are_level()

        await poll(have_clients, what="each node's clients are known")
        # The relay starts with its first client, whose timeout would include that.
        await RelayProcess(Paths(directory=gateway.state / "haproxy"), bool).state()
        yield gateway, pools


@asynccontextmanager
async def one_pool(
    call: Call, policy: str = "", ailing: str = "", trusted: int = 1
) -> AsyncIterator[tuple[Gateway, Pool]]:
    policy = call.policy(is_preferred=True) + policy
    async with pools_of(call, policy, ["main"], ailing, trusted) as (gateway, pools):
        yield gateway, pools["main"]


async def errors_of(pool: Pool, clients: Sequence[str], form: str = "plain", mark: str = "") -> list[str]:
    return list(filter(None, await asyncio.gather(*(pool.error_of(each, form, mark) for each in clients))))
