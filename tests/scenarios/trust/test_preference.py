"""The preference for trusted nodes (`prefer_trusted`) never leaves clients worse off than no preference."""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import pytest
from aiohttp import ClientError, ClientSession, TCPConnector

from nodegate.common.model import Seconds
from support import until
from support.daemon.relay_outage import cut_off_relay
from support.dataplane.rpc_nodes import rpc
from support.gateway import Gateway, declared, ids, quick_lab
from support.nodes.ailing import AilingNode, ailing_node
from support.nodes.grpcnode import EXECUTION, SERVICE, grpc
from support.nodes.iota_wallet import Wallet

pytestmark = pytest.mark.scenario

STATES = ("slow", "hung", "erroring", "rate-limiting", "full", "small", "dead")
GRACE_SECONDS = 10
MEASURED_SECONDS = 12
CALL_INTERVAL = 2
CLIENT_TIMEOUT = 10
BEYOND_MOVE_DEADLINE = 7.5
"""Seconds for a call that is slow enough to leave a healthy trusted node."""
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
        return {"Host": self.name, "X-Forwarded-For": client, "Cache-Control": "no-cache"}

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
            call = channel.unary_unary(path)(message, metadata=(("x-forwarded-for", client),))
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
    call: Call, policy: str, pool_names: Sequence[str], ailing: str = "", trusted: int = 1
) -> AsyncIterator[tuple[Gateway, dict[str, Pool]]]:
    """One gateway with these pools. Their nodes can fail the call, or else the method `ailing`."""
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
        tables = "".join(pool.toml() for pool in pools.values())
        gateway = Gateway(toml=SETTINGS + tables)
        (gateway.home / "policy.toml").write_text(policy)
        await stack.enter_async_context(gateway)
        for pool in pools.values():
            await gateway.until_serving(*ids(pool.nodes))
            pool.address = gateway.listen
        await asyncio.gather(*(pool.find_clients() for pool in pools.values()))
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


async def has_lost(gateway: Gateway) -> bool:
    return any("has lost the preference" in fault for fault in (await gateway.status())["faults"])


@pytest.mark.parametrize("call", CALLS, ids=lambda call: f"{call.kind} {call.name}")
async def test_the_preference_never_has_more_errors_after_ten_seconds(call: Call) -> None:
    async with (
        pools_of(call, call.policy(is_preferred=True), STATES) as (_, preferring),
        pools_of(call, call.policy(is_preferred=False), STATES) as (_, plain),
    ):
        pools = [*preferring.values(), *plain.values()]
        for form in call.forms:
            assert not any(
                await asyncio.gather(*(errors_of(pool, pool.other_clients[:2], form) for pool in pools))
            )
        assert [pool.volunteers_calls for pool in preferring.values()] == [0] * len(STATES)
        assert all(pool.volunteers_calls for pool in plain.values())
        await asyncio.gather(*(pool.endure(pool.name) for pool in pools))
    counts = {state: (len(preferring[state].late_errors), len(plain[state].late_errors)) for state in STATES}
    print("errors with and without the preference:", counts)
    for state, pool in preferring.items():
        assert len(pool.late_errors) <= len(plain[state].late_errors), (state, pool.late_errors)
        assert [each for each in pool.late_errors if each[0] in pool.other_clients] == [], state
    assert plain["hung"].late_errors


async def test_a_hung_node_loses_the_preference_for_one_class_and_regains_it() -> None:
    async with one_pool(EXECUTION_CALL) as (gateway, pool):

        async def pay_until(*, is_lost: bool) -> None:
            async def holds() -> bool:
                assert await errors_of(pool, pool.other_clients) == []
                return await has_lost(gateway) is is_lost

            await until(holds, every=1)

        await pool.own.enter("hung")
        await pay_until(is_lost=True)
        said = await gateway.cli("status")
        print(said.out)
        assert "main-own has lost the preference for write calls, which get no response in time" in (
            " ".join(said.out.split())
        )
        assert (await gateway.nodes())[pool.own.id]["status"] == "up"
        assert "pool-preference" in str(await gateway.api("GET", "/api/v1/alerts"))

        received = pool.own.ailment.calls
        assert await errors_of(pool, pool.other_clients) == []
        assert pool.own.ailment.calls == received
        wallet = Wallet(bytes(32))
        coins, _ = await pool.post(pool.other_clients[0], rpc("iotax_getCoins", wallet.address))
        dry_run = rpc(DRY_RUN, wallet.pay(coins["result"]["data"][0], RECIPIENT, 5)[0])
        assert (await pool.post(pool.other_clients[0], dry_run))[1] == pool.own.id

        await pool.own.enter("healthy")
        await pay_until(is_lost=False)
        said = await gateway.cli("status")
        print(said.out)
        assert "main-own regained the preference for write calls" in " ".join(said.out.split())
        received = pool.volunteers_calls
        assert await errors_of(pool, pool.other_clients) == []
        assert pool.volunteers_calls == received


@pytest.mark.parametrize("fails", ["everywhere", "at the trusted node"])
async def test_bad_requests_do_not_take_the_preference_away(fails: str) -> None:
    async with one_pool(DRY_RUN_CALL) as (gateway, pool):
        for node in pool.nodes if fails == "everywhere" else [pool.own]:
            node.ailment.affects = lambda body: b"poison" in body
            await node.enter("erroring")
        honest, *attackers = pool.other_clients
        outcomes = Counter[bool]()
        for _ in range(12):
            outcomes[bool(await errors_of(pool, attackers, mark="poison"))] += 1
            if fails != "everywhere":
                assert await pool.error_of(honest) == ""
            await asyncio.sleep(0.5)
            assert not await has_lost(gateway)
        assert outcomes == {fails == "everywhere": 12}


async def test_a_call_that_is_slow_on_all_nodes_returns_to_the_trusted_one() -> None:
    async with one_pool(EXECUTION_CALL) as (gateway, pool):
        assert await errors_of(pool, pool.other_clients) == []
        await pool.congest(lambda _: BEYOND_MOVE_DEADLINE)
        pool.timeout = 2 * CLIENT_TIMEOUT
        for _ in range(3):
            received = pool.volunteers_calls
            assert await errors_of(pool, pool.other_clients) == []
        assert pool.volunteers_calls == received
        assert not await has_lost(gateway)


async def test_payments_stay_on_the_trusted_node_if_finality_takes_five_seconds() -> None:
    async with one_pool(EXECUTION_CALL) as (gateway, pool):
        final_at: dict[str, float] = {}

        def until_final(request: bytes) -> float:
            now = time.monotonic()
            return final_at.setdefault(json.loads(request)["params"][0], now + 5) - now

        async def pay(place: int, client: str) -> None:
            await asyncio.sleep(0.6 * place)
            for _ in range(3):
                assert await pool.error_of(client) == ""

        assert await errors_of(pool, pool.other_clients) == []
        await pool.congest(until_final)
        await asyncio.gather(*(pay(*each) for each in enumerate(pool.other_clients)))
        assert pool.volunteers_calls == 0
        assert not await has_lost(gateway)


@pytest.mark.parametrize("form", ["plain", "large"])
async def test_a_slow_payment_moves_only_once_and_to_its_clients_node(form: str) -> None:
    async with one_pool(EXECUTION_CALL, trusted=2) as (_, pool):
        await pool.congest(lambda _: BEYOND_MOVE_DEADLINE)
        pool.timeout = 2 * CLIENT_TIMEOUT
        assert await errors_of(pool, pool.other_clients[:3], form) == []
        assert sum(node.ailment.calls for node in pool.nodes[:2]) == 3
        assert pool.volunteers_calls == 3


async def test_a_slow_grpc_call_does_not_take_other_calls_with_it() -> None:
    async with one_pool(CALLS[2]) as (_, pool):
        slow, *others = pool.other_clients
        delays = iter([BEYOND_MOVE_DEADLINE + 1])
        await pool.congest(lambda _: next(delays, 1.5))
        pool.timeout = 2 * CLIENT_TIMEOUT
        waiting = asyncio.create_task(pool.error_of(slow))
        await until(lambda: pool.own.ailment.calls)
        while not waiting.done():
            assert await errors_of(pool, others) == []
        assert (waiting.result(), pool.volunteers_calls) == ("", 0)


async def test_a_slow_payment_of_the_trusted_nodes_own_client_stays() -> None:
    async with one_pool(EXECUTION_CALL) as (_, pool):
        await pool.congest(lambda _: BEYOND_MOVE_DEADLINE, [pool.own])
        assert await errors_of(pool, pool.own_clients) == []
        assert pool.volunteers_calls == 0


async def test_a_senders_slow_read_stays_on_the_trusted_node() -> None:
    async with one_pool(EXECUTION_CALL, ailing="iotax_getBalance") as (_, pool):
        sender = pool.other_clients[0]
        assert await pool.error_of(sender) == ""
        await pool.congest(lambda _: 2.5, [pool.own])
        assert (await pool.post(sender, rpc("iotax_getBalance", RECIPIENT)))[1] == pool.own.id
        assert pool.volunteers_calls == 0


async def test_impatient_clients_are_served_once_a_hang_has_put_the_node_in_doubt() -> None:
    async with one_pool(EXECUTION_CALL) as (_, pool):
        pool.timeout = 5
        await pool.endure("hung")
        assert [each for each in pool.late_errors if each[0] in pool.other_clients] == []


@pytest.mark.parametrize("state", ["erroring", "rate-limiting"])
async def test_a_senders_reads_return_to_its_own_node_if_the_trusted_one_fails_them(state: str) -> None:
    async with one_pool(EXECUTION_CALL, ailing="iotax_getBalance") as (_, pool):
        sender, read = pool.other_clients[0], rpc("iotax_getBalance", RECIPIENT)
        assert await pool.error_of(sender) == ""
        balance, node = await pool.post(sender, read)
        assert node == pool.own.id
        await pool.own.enter(state)
        async with asyncio.timeout(CLIENT_TIMEOUT):
            again, node = await pool.post(sender, read)
        assert (again, node in ids(pool.nodes[1:])) == (balance, True)


@pytest.mark.parametrize("state", ["hung", "rate-limiting"])
async def test_calls_fall_back_while_the_daemon_and_the_relay_are_down(state: str) -> None:
    async with one_pool(DRY_RUN_CALL) as (gateway, pool):
        await cut_off_relay(gateway)
        await pool.own.enter(state)
        assert await errors_of(pool, pool.other_clients[:4]) == []
        assert pool.own.ailment.calls == 4


@pytest.mark.parametrize("ending", ["abandoned", "reset"])
async def test_a_large_call_that_leaves_its_node_frees_its_slot(ending: str) -> None:
    async with one_pool(DRY_RUN_CALL) as (gateway, pool):
        clients = pool.other_clients[:2]
        # This leaves connections for HAProxy to reuse.
        assert await errors_of(pool, clients, "large") == []
        await pool.own.enter("hung")
        calls = asyncio.create_task(errors_of(pool, clients, "large"))
        await until(lambda: pool.own.ailment.calls == 4)
        if ending == "reset":
            await pool.own.enter("dead")
        assert await calls == []
        assert pool.own.ailment.calls == 4
        await gateway.until_node(pool.own.id, lambda row: row["sessions"] == 0, "has no request in flight")


async def test_calls_that_cannot_be_repeated_leave_a_failing_node_too() -> None:
    method = "iota_devInspectTransactionBlock"
    policy = f"methods.{method}.prefer_trusted = true\nmethods.{method}.idempotent = false\n"
    async with one_pool(Call("rebased", method, []), policy) as (gateway, pool):

        async def fails_until_lost() -> bool:
            await errors_of(pool, pool.other_clients)
            return await has_lost(gateway)

        await pool.own.enter("erroring")
        assert len(await errors_of(pool, pool.other_clients)) == OTHER_CLIENTS
        assert pool.volunteers_calls == 0
        await until(fails_until_lost, every=1)
        received = pool.own.ailment.calls
        await errors_of(pool, pool.other_clients)
        assert pool.own.ailment.calls == received


async def test_a_trusted_only_call_never_gives_way() -> None:
    policy = f"methods.{DRY_RUN}.trusted_only = true\nmethods.{DRY_RUN}.timeout = 2\n"
    async with one_pool(DRY_RUN_CALL, policy) as (_, pool):
        for state in ("erroring", "rate-limiting", "hung"):
            await pool.own.enter(state)
            assert len(await errors_of(pool, pool.other_clients)) == OTHER_CLIENTS
        assert pool.volunteers_calls == 0
