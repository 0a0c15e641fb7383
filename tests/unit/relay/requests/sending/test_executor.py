"""The executor's loop against a scripted lane, in virtual time."""

from __future__ import annotations

import base64
import json
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import Mock

import pytest
from multidict import CIMultiDict

from nodegate.haproxy.contract.decision import (
    REQUIRED_BLOCK,
    AccountLimits,
    AllowedCall,
    CallSummary,
    Decision,
    Outcome,
)
from nodegate.haproxy.contract.headers import ANSWERED, DECISION, PICK, RULE, TRIED, UNREACHED, WAITED
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Reply
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.messages.bodies import MAX_HELD_BYTES, HttpResponse
from nodegate.relay.requests.sending.acceptance import MAX_SENDS
from nodegate.relay.requests.sending.executor import Executor
from nodegate.relay.requests.sending.job import Job, decision_header

READ = Decision(
    outcome=Outcome.ALLOWED,
    limits=AccountLimits(1, 1, 1),
    allowed=AllowedCall(idempotent=True, timeout_ms=10_000, rate_key="evm/eth_call"),
    call=CallSummary(cost=5),
)


def reply(headers: dict[str, str], body: bytes = b"{}", status: int = 200, *, breaks: bool = False) -> Reply:
    made = Reply(Mock(), status, CIMultiDict(headers))
    made.content.feed(body)
    if breaks:
        made.content.fail("cut off")
    else:
        made.content.finish()
    return made


@dataclass
class Lane:
    """Gives its `replies` in order, each after `delay` seconds."""

    replies: list[Reply]
    delay: float = 0.0
    sent: list[dict[str, str]] = field(default_factory=list)
    bodies: list[bytes] = field(default_factory=list)
    budget: MemoryBudget = field(default_factory=MemoryBudget)

    async def request(self, _method: str, _target: str, fields: Any, body: bytes, **_: Any) -> Reply:
        self.sent.append(dict(fields))
        self.bodies.append(body)
        return self.replies.pop(0)

    async def run(self, decision: Decision | None = READ, body: bytes = b" " * 40_000) -> HttpResponse:
        executor = Executor(self, self.budget.reserve("client"), Bill("main"), lambda: None)
        job = Job(target="/", fields=(), body=body, decision=decision)
        response, _ = await executor.run(job, clock=lambda: self.delay * len(self.sent))
        return response


async def test_each_repeat_names_all_earlier_attempts_and_is_free() -> None:
    lane = Lane(
        [
            reply({ANSWERED: "1 a a=failed"}, status=502),
            reply({TRIED: "a=failed b=missing"}, bytes(100_000)),
            reply({ANSWERED: "3 c a=failed b=missing"}, bytes(100_000), breaks=True),
            reply({}, b"result"),
        ]
    )
    assert (await lane.run()).body == b"result"
    tried = [each.get(TRIED) for each in lane.sent]
    assert tried == [None, "a=failed", "a=failed b=missing", "a=failed b=missing c=broken"]
    costs = [Decision.parse(base64.b64decode(each[DECISION]).decode()).call.cost for each in lane.sent]
    assert costs == [5, 0, 0, 0]
    assert lane.budget.used == 0


@pytest.mark.parametrize(("delay", "sends"), [(0, MAX_SENDS), (4, 3), (10, 1)])
async def test_no_attempt_starts_after_the_methods_timeout_or_beyond_the_budget(
    delay: float, sends: int
) -> None:
    lane = Lane([reply({}, status=502) for _ in range(10)], delay)
    assert (await lane.run()).status == 502
    assert len(lane.sent) == sends


@pytest.mark.parametrize(("delay", "sends"), [(0.1, MAX_SENDS), (2, 2)])
async def test_a_call_that_freezes_nodes_reaches_only_two(delay: float, sends: int) -> None:
    lost = {TRIED: "a=failed", RULE: "node-failed", "content-length": "0"}
    lane = Lane([reply(lost, b"", status=502) for _ in range(10)], delay)
    with pytest.raises(ConnectionError):
        await lane.run()
    assert len(lane.sent) == sends


async def test_the_limit_on_sends_leaves_the_lanes_limits_whole() -> None:
    advised = [reply({TRIED: f"a=elsewhere >n{number}"}) for number in range(MAX_SENDS + 2)]
    assert (await Lane([*advised, reply({}, b"result")]).run()).body == b"result"


async def test_each_attempt_tells_its_lane_how_long_the_earlier_ones_have_waited() -> None:
    totals = ["1200", "not a number", "4100"]
    lane = Lane([*(reply({TRIED: "a=older", WAITED: each}) for each in totals), reply({WAITED: "5000"})])
    assert WAITED not in (await lane.run()).headers
    assert [each[WAITED] for each in lane.sent] == ["0", "1200", "1200", "4100"]


async def test_without_a_further_node_the_client_gets_the_last_complete_response() -> None:
    no_node = {PICK: "0"}
    assert (await Lane([reply({TRIED: "a=missing"}, b"error"), reply(no_node)]).run()).body == b"error"
    with pytest.raises(ConnectionError):
        await Lane([reply({ANSWERED: "1 a"}, breaks=True), reply(no_node)]).run()


@pytest.mark.parametrize(("status", "rule"), [(504, "timeout"), (503, "queue"), (429, "budget")])
async def test_timeouts_and_refusals_are_final(status: int, rule: str) -> None:
    assert (await Lane([reply({RULE: rule}, status=status)]).run()).status == status


async def test_a_write_is_repeated_only_while_it_has_reached_no_node() -> None:
    unsent = reply({ANSWERED: "1 a", UNREACHED: "1", RULE: "no-node"}, status=503)
    lane = Lane([unsent, reply({TRIED: "a=failed b=failed"}, status=502), reply({})])
    assert (await lane.run(READ.without_retries())).status == 502
    assert [each.get(TRIED) for each in lane.sent] == [None, "a=failed"]


async def test_a_write_is_sent_once_whatever_its_response_asks_for() -> None:
    lane = Lane([reply({TRIED: "a=failed"}, status=502)])
    assert (await lane.run(READ.without_retries())).status == 502


@pytest.mark.parametrize(("size", "in_use"), [(2 * MAX_HELD_BYTES, 0), (2**20, 50 * 2**20)])
async def test_a_response_is_streamed_if_it_is_too_large_or_memory_is_short(size: int, in_use: int) -> None:
    lane = Lane([reply({}, bytes(size))])
    assert lane.budget.reserve("another client").try_grow(in_use)
    with await lane.run() as response:
        assert response.rest is not None
        assert len(response.body) + len(await response.rest.readany()) == size
    assert lane.budget.used == in_use


@pytest.mark.parametrize(("decision", "sends"), [(READ, 2), (READ.without_retries(), 1)])
async def test_a_job_without_a_decision_is_repeated_if_that_of_its_lane_allows_it(
    decision: Decision, sends: int
) -> None:
    rejected = reply({TRIED: "a=older", **decision_header(decision)})
    lane = Lane([rejected, reply(decision_header(decision))])
    assert DECISION not in (await lane.run(None)).headers
    assert len(lane.sent) == sends


@pytest.mark.parametrize(
    ("criteria", "tried", "end"),
    [
        ({"fromBlock": "0x5", "toBlock": "latest"}, "a=older 9", "0x9"),
        ({"fromBlock": "0x5"}, "a=older 9", "0x9"),
        ({"fromBlock": "0x5", "toBlock": "latest"}, "a=older", "latest"),
        ({"fromBlock": "0xa", "toBlock": "latest"}, "a=older 9", "latest"),
        ({"fromBlock": "0x5", "toBlock": "pending"}, "a=older 9", "pending"),
    ],
)
async def test_the_repeat_of_a_range_up_to_latest_ends_at_the_block_that_its_node_has_reached(
    criteria: dict[str, str], tried: str, end: str
) -> None:
    call = {"jsonrpc": "2.0", "id": "x", "method": "eth_getLogs", "params": [{"topics": [], **criteria}]}
    lane = Lane([reply({TRIED: tried}), reply({})])
    await lane.run(body=json.dumps(call).encode())
    assert json.loads(lane.bodies[1]) == {**call, "params": [{"topics": [], **criteria, "toBlock": end}]}
    required = Decision.parse(base64.b64decode(lane.sent[1][DECISION]).decode()).allowed.newest_block
    assert required == (REQUIRED_BLOCK + 9 if end == "0x9" else 0)


async def test_only_the_next_attempt_ends_at_that_block_and_its_lane_gets_the_hash() -> None:
    call = {"jsonrpc": "2.0", "id": 1, "method": "eth_getLogs", "params": [{"fromBlock": "0x5"}]}
    lane = Lane([reply({TRIED: "a=older 9 ~0xab"}), reply({TRIED: "a=older a=older"}), reply({})])
    await lane.run(body=json.dumps(call).encode())
    assert [json.loads(body)["params"][0].get("toBlock") for body in lane.bodies] == [None, "0x9", None]
    assert [each.get(TRIED) for each in lane.sent] == [None, "a=older ~0xab", "a=older a=older"]
