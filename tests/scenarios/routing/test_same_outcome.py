"""A call's outcome is the same alone, at any place of a batch of any length, over a WebSocket and in a URL.

The trials are generated from the shipped policies: each method, with each fault that applies to it, in each form that its kind
has. One node of three has the fault. A method that is repeated must get its result, and any other must reach one node only.

Only the combinations that `covering` selects are run, and a sample of all in CI."""

from __future__ import annotations

import hashlib
import json
import random
import time
from base64 import b64decode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from ipaddress import IPv4Address
from itertools import count
from typing import Any

import aiohttp
import pytest
from eth_utils import keccak

from guard.policies import shipped
from nodegate.haproxy.config.caching.generations import PoolSnapshot
from nodegate.haproxy.contract.limits import MAX_PART_CALLS
from nodegate.model import Heights, Instant, PoolView
from nodegate.model.node_heights import NodeHeight, PoolHeights, ProbedHead
from nodegate.policy.simplest import simplest_path
from nodegate.policy.values import Method, Policy
from support.dataplane.dataplane_support import Node, Request, http, server
from support.dataplane.policy_rig import BEHIND, VERSION, PolicyRig
from support.dataplane.rpc_nodes import encoded, gzipped
from support.policy_calls import arguments, open_methods, positional

pytestmark = pytest.mark.scenario

JSON_RPC_KINDS = ("evm", "rebased", "bitcoin", "cometbft")
SAMPLE_SIZE = 150
HEAD = 1000
AHEAD = "three"
"""The node that has one more block, if the others' fault is `behind`."""

LARGE_BYTES = 20_000
"""More than HAProxy's buffer."""

FAULT_CLASSES = ("missing", "pruned", "unsupported", "internal", "unavailable")
FILLERS = {
    "evm": "eth_config",
    "rebased": "iota_getChainIdentifier",
    "bitcoin": "getmininginfo",
    "cometbft": "abci_info",
}
MARKED = "marked"
TRANSACTION_STARTS = {"ethereum": "0x02", "bitcoin": "0200000001"}
"""A type or version whose hash the gateway can compute."""

Json = dict[str, Any]


@dataclass
class Trial:
    """`number` gives it a client and arguments of its own. `reached` are the nodes that got the marked call."""

    policy: Policy
    name: str
    fault: str
    form: str
    number: int
    reached: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.name}, {self.fault}, {self.form}: reached {self.reached}"

    @property
    def method(self) -> Method:
        return self.policy.methods[self.name]

    @property
    def is_repeated(self) -> bool:
        return self.method.idempotent or self.method.resend

    def height_of(self, node: str) -> int:
        return HEAD + (self.fault == "behind" and node == AHEAD)

    @cached_property
    def arguments(self) -> Json:
        found = arguments(self.policy, self.method, block=self.height_of(AHEAD), seed=self.number)
        start = TRANSACTION_STARTS.get(self.method.transaction_hash)
        return found | {"0": f"{start}{self.number:08}"} if start else found

    @cached_property
    def result(self) -> object:
        if self.method.height == "result":
            return head_of({"method": self.name}, HEAD)
        if self.method.transaction_hash is None:
            return f"0x{self.number:x}"
        return transaction_result(self.method.transaction_hash, next(iter(self.arguments.values())))

    def message(self) -> Json | list[Json]:
        params = positional(self.method, self.arguments)
        marked = {"jsonrpc": "2.0", "id": MARKED, "method": self.name, "params": params}
        filler = {"jsonrpc": "2.0", "method": FILLERS[self.policy.kind], "params": []}
        length = min(self.policy.body.max_batch, MAX_PART_CALLS + 20)
        match self.form.removesuffix(" over a WebSocket"):
            case "in a batch of one":
                return [marked]
            case "first in a batch":
                return [marked, (marked if self.method.small else filler) | {"id": "other"}]
            case "after a large result" | "after a compressed result":
                return [filler | {"id": "large"}, marked]
            case "last in a long batch":
                return [*(filler | {"id": f"other {index}"} for index in range(length - 1)), marked]
        return marked

    def respond(self, node: str, request: Request) -> bytes | None:
        document = json.loads(request.body)
        calls = document if isinstance(document, list) else [document]
        responses = [self._response(node, call) for call in calls]
        if None in responses:
            return None
        body = encoded(responses if isinstance(document, list) else responses[0])
        is_compressed = "compressed" in self.form and "gzip" in request.headers.get("accept-encoding", "")
        return gzipped(body) if is_compressed else http(body)

    def _response(self, node: str, call: Json) -> Json | None:
        envelope = {"jsonrpc": "2.0", "id": call["id"]}
        if call["id"] == "large":
            return envelope | {"result": "0x" + "1" * LARGE_BYTES}
        if call["method"] != self.name or call["id"] not in {MARKED, -1}:  # a call in a URL has the latter
            return envelope | {"result": head_of(call, self.height_of(node))}
        self.reached.append(node)
        is_first = node == self.reached[0]
        if self.fault == "closed" and is_first:
            return None
        if self.fault == "closed" and self.method.transaction_hash:
            return envelope | error_of(self.policy, "known")
        if self.fault == "behind" and node != AHEAD:
            return envelope | miss_of(self.policy, self.method)
        if self.fault == "null" and is_first:
            return envelope | {"result": None}
        if self.fault in FAULT_CLASSES and is_first:
            return envelope | error_of(self.policy, self.fault)
        return envelope | {"result": self.result}


def transaction_result(chain: str, text: str) -> object:
    if chain == "ethereum":
        return "0x" + keccak(hexstr=text).hex()
    if chain == "bitcoin":
        return hashlib.sha256(hashlib.sha256(bytes.fromhex(text)).digest()).digest()[::-1].hex()
    digest = hashlib.sha256(b64decode(text)).hexdigest().upper()
    return {"code": 0, "data": "", "log": "", "codespace": "", "hash": digest}


def head_of(call: Json, height: int) -> object:
    """The result for one of the gateway's own calls, or for a filler."""
    match call["method"]:
        case "eth_getBlockByNumber":
            number = height if call["params"][0] == "latest" else int(call["params"][0], 16)
            return (
                {"number": hex(number), "hash": f"0x{number:x}".ljust(66, "a")} if number <= height else None
            )
        case "getblockchaininfo":
            return {"blocks": height}
        case "getblockcount":
            return height
        case "eth_blockNumber":
            return hex(height)
        case "status":
            return {"sync_info": {"latest_block_height": str(height)}}
        case "iota_getLatestCheckpointSequenceNumber":
            return str(height)
    return "0x1"


def error_of(policy: Policy, class_: str) -> Json:
    """An error of this class as a real node has written it; empty if the kind has none."""
    samples = (each.sample for each in policy.errors if each.class_ == class_ and each.sample)
    fields = (each.model_dump(include={"code", "message", "data"}, exclude_none=True) for each in samples)
    return next(({"error": each} for each in fields if "code" in each), {})


def miss_of(policy: Policy, method: Method) -> Json:
    """How a node says that it lacks the item."""
    if method.not_found:
        phrase = method.not_found[0]
        if policy.kind == "evm":  # the phrase is the whole result
            return {"result": json.loads(phrase)}
        return {
            "result": json.loads(f"{{{phrase}}}") if policy.kind == "cometbft" and ":" in phrase else phrase
        }
    return {"result": None} if policy.kind == "evm" else error_of(policy, "not-found")


def faults_of(policy: Policy, method: Method) -> Iterator[str]:
    yield "closed"
    yield from (class_ for class_ in FAULT_CLASSES if error_of(policy, class_))
    if method.null_is_missing:
        yield "null"
    # The phrases of results with gaps have tests of their own, and a range's logs need evidence.
    if method.is_lookup and not (policy.kind == "rebased" and method.not_found) and method.range is None:
        yield "behind"


def forms_of(policy: Policy) -> Iterator[str]:
    yield from ("alone", "in a batch of one", "first in a batch", "last in a long batch")
    yield from ("after a large result", "after a compressed result")
    if policy.head.websocket:
        yield from ("alone over a WebSocket", "after a large result over a WebSocket")
    if policy.head.url_calls:
        yield "in a URL"


def trials_of(kind: str) -> list[Trial]:
    policy = shipped(kind)
    numbers = count(1)
    return [
        Trial(policy, name, fault, form, next(numbers))
        for name, method in open_methods(policy).items()
        for fault in faults_of(policy, method)
        for form in forms_of(policy)
    ]


def traits_of(method: Method) -> tuple[object, ...]:
    """What decides a call's way through the gateway, apart from its form."""
    marks = (method.transaction_hash, method.persist, method.cache, method.range, method.block)
    flags = (method.idempotent, method.resend, method.small, method.batch, method.is_lookup)
    return method.class_, *flags, *map(bool, marks)


def covering(trials: Sequence[Trial]) -> list[Trial]:
    """Select trials in which each method has each fault and each form, and each set of traits has each fault in each form."""
    covered: set[tuple[object, ...]] = set()
    selected = []
    for wanted in (3, 2, 1):  # those that add most come first
        for trial in trials:
            traits = traits_of(trial.method)
            pairs = {(trial.name, trial.fault), (trial.name, trial.form), (traits, trial.fault, trial.form)}
            if len(pairs - covered) >= wanted:
                covered |= pairs
                selected.append(trial)
    return selected


def in_url(trial: Trial) -> str:
    """The arguments as CometBFT reads them from a query."""

    def text(name: str, value: Any) -> str:
        encoding = trial.method.args[name].encoding
        if encoding:
            return "0x" + (b64decode(value).hex() if encoding == "base64" else value)
        return json.dumps(value)

    return f"/{trial.name}?" + "&".join(
        f"{name}={text(name, value)}" for name, value in trial.arguments.items()
    )


async def outcome_of(session: aiohttp.ClientSession, trial: Trial) -> Json:
    """The response to the marked call. The others must have succeeded, unless they shared a request that was lost."""
    client = str(IPv4Address("10.0.0.0") + trial.number)
    headers = {"X-Forwarded-For": client, "Cache-Control": "no-cache"}
    if trial.form == "in a URL":
        async with session.get(in_url(trial), headers=headers) as response:
            return await response.json(content_type=None)
    message = trial.message()
    if trial.form.endswith("WebSocket"):
        async with session.ws_connect("/", headers=headers) as socket:
            await socket.send_json(message)
            document = await socket.receive_json()
    else:
        async with session.post("/", json=message, headers=headers) as response:
            document = await response.json(content_type=None)
    if isinstance(message, dict):
        return document
    assert [each["id"] for each in document] == [each["id"] for each in message], f"{trial}: {document}"
    assert all("result" in each for each in document if each["id"] != MARKED), f"{trial}: {document}"
    return next(each for each in document if each["id"] == MARKED)


async def report_heads(rig: PolicyRig, nodes: Sequence[Node], trial: Trial) -> None:
    """As a reconciliation does."""
    heights = []
    for node in nodes:
        height = trial.height_of(node.name)
        head = ProbedHead(height=height, hash="", started=Instant(time.time()))
        heights.append(NodeHeight(server=server(node), height=height, preferred=True, head=head))
    await rig.driver.set_heights({"main": Heights(head=HEAD)})
    await rig.driver.set_node_heights(
        {"main": PoolHeights(height=HEAD, block_time=None, nodes=tuple(heights))}
    )
    view = PoolView(pool="main", height=HEAD)
    await rig.driver.set_pools({"main": PoolSnapshot(view=view, level=trial.fault != "behind", affine=True)})


async def run_trials(kind: str, trials: Sequence[Trial]) -> None:
    # An API key would lift the limits too, but its clients count as one.
    policy = BEHIND + 'trusted = ["10.0.0.0/8"]\n'
    async with (
        PolicyRig(policy, kind=kind) as rig,
        aiohttp.ClientSession(f"http://127.0.0.1:{rig.port}") as session,
    ):
        nodes = await rig.serve_all(dict.fromkeys(("one", "two", AHEAD)))
        await rig.driver.running()  # the driver learns the worker's pid and the servers' ids
        failed = []
        for trial in sorted(trials, key=lambda each: each.fault == "behind"):
            await report_heads(rig, nodes, trial)
            for node in nodes:
                node.answer = partial(trial.respond, node.name)
                node.requests.clear()
            response = await outcome_of(session, trial)
            if trial.is_repeated:
                is_right = response.get("result") == trial.result
            else:
                is_right = "error" in response and len(trial.reached) == 1
            if not is_right:
                failed.append(f"{trial}: {str(response)[:200]}")
        assert not failed, f"{len(failed)} of {len(trials)}:\n" + "\n".join(failed)
    # Otherwise the faults had no effect. Some calls start at the node that is ahead.
    assert sum(len(each.reached) > 1 for each in trials) > len(trials) / 2


@pytest.mark.parametrize("kind", JSON_RPC_KINDS)
async def test_a_sample_of_methods_faults_and_forms(kind: str) -> None:
    await run_trials(kind, random.Random(1).sample(trials_of(kind), SAMPLE_SIZE))


@pytest.mark.parametrize("kind", JSON_RPC_KINDS)
async def test_every_method_with_every_fault_and_in_every_form(kind: str) -> None:
    await run_trials(kind, covering(trials_of(kind)))


@pytest.mark.parametrize("kind", ["iri", "hornet", "beacon", "rebased-graphql"])
async def test_every_repeated_method_of_a_kind_with_one_form_outlives_its_node(kind: str) -> None:
    policy = shipped(kind)
    reached: list[str] = []

    def respond(node: str, request: Request) -> bytes | None:
        if request.headers.get("user-agent") != MARKED:
            return http()
        reached.append(node)
        return None if node == reached[0] else http(b'{"served":true}')

    async with PolicyRig(BEHIND + 'trusted = ["10.0.0.0/8"]\n', kind=kind) as rig:
        for name in ("one", "two", "three"):
            await rig.serve(name, partial(respond, name))
        methods = {name: each for name, each in open_methods(policy).items() if each.idempotent}
        for number, (name, method) in enumerate(methods.items()):
            reached.clear()
            headers = {"User-Agent": MARKED, "Content-Type": "application/json", **VERSION}
            headers["X-Forwarded-For"] = str(IPv4Address("10.0.0.0") + number)
            if policy.form == "command":
                request = (
                    "POST",
                    "/",
                    encoded({"command": name, **arguments(policy, method, block=1, seed=1)}),
                )
            else:
                verb = method.http[0].upper()
                request = verb, simplest_path(method), b'{"nonce":"1"}' if verb == "POST" else b""
            async with rig.client() as client:
                response = await client.send(*request, headers)
            assert (response.status, response.json) == (200, {"served": True}), name
            assert len(set(reached)) > 1, name
