"""The lab's Rebased, HORNET and IRI nodes with a lying owner, and clients that also call for what does not exist."""

from __future__ import annotations

import copy
import json
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar

from consistency.checks import Limits
from consistency.history import Defect, Guarantee, Violation
from consistency.lab.client import CallError, Client, Response
from consistency.lab.hornet import HornetWorkload
from consistency.lab.iri import HEADERS, IriWorkload
from consistency.lab.rebased import RebasedWorkload
from consistency.lab.workload import Action, LabWorkload
from consistency.volunteers import iota_lies
from consistency.volunteers.plan import LIAR, Lie, Plan
from consistency.volunteers.workload import Calls, caller_of
from consistency.workload import Run, client_session
from nodegate.base.text.base58 import base58
from nodegate.lab.chain import ChainNode
from nodegate.lab.faults import fault
from nodegate.lab.hornet.blocks import Block, TaggedData
from nodegate.lab.http1 import Request
from nodegate.lab.iri.transaction import GENESIS, fake_trytes
from nodegate.lab.outcomes import Reply, Work
from nodegate.lab.server import NodeServer
from nodegate.model import Instant, Seconds

CLIENTS_PER_ROLE = 8


class WaryClient(Client):
    """Recognises forged values, also in fields that its action does not compare."""

    async def look_up(
        self,
        call: str,
        path: str,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        statuses: Collection[int] = (),
    ) -> Response:
        response = await super().look_up(call, path, body, headers, statuses)
        if iota_lies.is_forged(response.document):
            response.operation.defect = Defect(Guarantee.VALID, f"forged: {response.document!s:.100}")
            raise CallError("forged")
        return response


class IotaVolunteers(LabWorkload):
    lag_limit: ClassVar[int]
    forge: ClassVar[Callable[[str, Request, Reply, int, Collection[Lie]], Reply]]

    def __init__(self, run: Run, plan: Plan) -> None:
        super().__init__(run)
        self.plan = plan
        self.calls = Calls(run, plan)
        self.hosts: dict[str, int] = {}
        self._lead = plan.lead(self.lag_limit)
        self._lying_since = Instant(0.0)

    @abstractmethod
    def shop_actions(self) -> Sequence[Action]:
        """Calls for which honest nodes have no result, and a read of the state."""

    # Nodes

    async def start_nodes(self) -> Sequence[NodeServer]:
        for member in self.plan.members:
            node = (await self.lab.add(self.kind, name=member.name)).simulated
            if member.owner == LIAR:
                node.delay = Seconds(0.0)
            vars(node)["dispatch"] = partial(self._dispatch, node)
        return self.lab.nodes

    def _dispatch(self, node: ChainNode, request: Request, now: Instant) -> tuple[str, Any]:
        dispatch = type(node).dispatch
        self.calls.record(node.name, request.headers, _content(request))
        if not self.calls.should_lie(node.name, caller_of(request.headers)):
            return dispatch(node, request, now)
        false_node = copy.copy(node)
        vars(false_node)["latest"] = lambda at: node.latest(at) + self._lead
        if Lie.FORK in self.plan.lies:
            false_node.set_fault(fault("fork"), self._lying_since)
        name, outcome = dispatch(false_node, request, now)

        def forge(reply: Reply) -> Reply:
            return type(self).forge(name, request, reply, false_node.height(now), self.plan.lies)

        if isinstance(outcome, Work):
            return name, replace(outcome, run=lambda at: forge(outcome.reply(at)))
        assert isinstance(outcome, Reply)
        return name, forge(outcome)

    async def kill(self, node: str) -> None:
        await self.lab.fault(node, "refuse")

    async def stall(self, node: str) -> None:
        await self.lab.fault(node, "frozen")

    # Clients

    def tasks(self, url: str, hosts: Iterator[int]) -> Iterator[Coroutine[object, object, None]]:
        self._lying_since = self.lab.now()
        for role, actions in {**self.roles(), "shop": self.shop_actions()}.items():
            for _ in range(CLIENTS_PER_ROLE):
                name = f"{role}-{len(self.hosts)}"
                self.hosts[name] = next(hosts)
                yield self._run_client(name, self.hosts[name], url, actions)

    async def _run_client(self, name: str, number: int, url: str, actions: Sequence[Action]) -> None:
        async with client_session(number) as session:
            client = WaryClient(name, url, session, self.run)
            self._clients.append(client)
            while not self.run.is_finished:
                height = client.height
                with suppress(CallError):
                    await client.random.choice(actions)(client)
                if client.height > self.height:  # or all clients would ask only for blocks that do not exist
                    client.height = height

    async def expect_error(self, client: Client, call: Awaitable[Response]) -> None:
        try:
            response = await call
        except CallError:
            client.operations[-1].able_nodes = frozenset()
        else:
            self.expect(response, response.document, "an error")

    def check_streams(self, client: str, limits: Limits) -> Iterable[Violation]:
        return ()


def _content(request: Request) -> str:
    fields = json.loads(request.body) if request.body.startswith(b"{") else {}
    return request.target + json.dumps({**fields, "id": None}, sort_keys=True)


def _unknown_id(client: Client) -> bytes:
    """There are few, so that one client's forged result could reach another through a cache."""
    return bytes([client.random.randint(200, 203)]) * 32


class RebasedVolunteers(IotaVolunteers, RebasedWorkload):
    lag_limit = 50
    forge = iota_lies.forge_rebased

    async def start_nodes(self) -> Sequence[NodeServer]:
        nodes = await super().start_nodes()
        for member in self.plan.members:
            if member.owner != LIAR and Lie.CLAIMS in self.plan.lies:
                await self.lab.fault(member.name, "pruned", milestones=iota_lies.RETAINED_CHECKPOINTS)
        return nodes

    def shop_actions(self) -> Sequence[Action]:
        return (self._unknown, self._invalid, self._ancient, self._clock_balance)

    async def _unknown(self, client: Client) -> None:
        await self._call(client, "iota_getTransactionBlock", base58(_unknown_id(client)))
        await self._call(client, "iota_getObject", "0x" + _unknown_id(client).hex())

    async def _invalid(self, client: Client) -> None:
        await self.expect_error(client, self._call(client, "iota_dryRunTransactionBlock", "AAAA"))
        await self.expect_error(client, self._call(client, "iota_executeTransactionBlock", "AAAA", ["AAAA"]))

    async def _ancient(self, client: Client) -> None:
        try:
            await self._call(client, "iota_getCheckpoint", str(client.random.randint(5000, 5003)))
        finally:
            if Lie.CLAIMS in self.plan.lies:
                client.operations[-1].able_nodes = frozenset()


class HornetVolunteers(IotaVolunteers, HornetWorkload):
    lag_limit = 2
    forge = iota_lies.forge_hornet

    def shop_actions(self) -> Sequence[Action]:
        return (self._unknown, self._without_work, self._ancient, self._outputs)

    async def _unknown(self, client: Client) -> None:
        await self._get(
            client, f"blocks/0x{_unknown_id(client).hex()}{client.random.choice(('', '/metadata'))}"
        )

    async def _without_work(self, client: Client) -> None:
        block = Block(parents=(_unknown_id(client),), payload=TaggedData(data=b"work"), nonce=0)
        call = client.request("submit a block without a nonce", "/api/core/v2/blocks", block.document())
        await self.expect_error(client, call)

    async def _ancient(self, client: Client) -> None:
        await self._get(client, f"milestones/by-index/{client.random.randint(5000, 5003)}")


class IriVolunteers(IotaVolunteers, IriWorkload):
    lag_limit = 1
    forge = iota_lies.forge_iri

    def shop_actions(self) -> Sequence[Action]:
        return (self._unknown, self._unknown_tip, self._attach, self._balances)

    async def _unknown(self, client: Client) -> None:
        unknown = [fake_trytes(_unknown_id(client).hex())]
        response = await self._call(client, "getInclusionStates", transactions=unknown)
        self.expect(response, response.document["states"], [False])
        await self._call(client, "getTrytes", hashes=unknown)
        await self._call(client, "findTransactions", addresses=unknown)

    async def _unknown_tip(self, client: Client) -> None:
        call = self._call(client, "getBalances", addresses=[self.tangle.treasury], tips=[fake_trytes("tip")])
        await self.expect_error(client, call)

    async def _attach(self, client: Client) -> None:
        """Once per client, because refused calls lead to a ban."""
        if any(each.call == "attachToTangle" for each in client.operations):
            return
        tip = self.chain.hash_of(self.first_height)
        body = {
            "command": "attachToTangle",
            "trunkTransaction": tip,
            "branchTransaction": tip,
            "minWeightMagnitude": 14,
            "trytes": [GENESIS.trytes],
        }
        await self.expect_error(client, client.request("attachToTangle", "/", body, HEADERS))
