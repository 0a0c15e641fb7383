"""Every read of an IOTA Rebased wallet gets a complete node's result, or an error where no node could serve it.

The cases are generated. Each allowed read is crossed with what the client's node keeps, the archive node's state, and the
features that choose among results. The request forms take turns, so that each form of a read meets each of those."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest

from nodegate.kinds.policies import load_policy
from nodegate.lab.rebased.fields import EXCHANGE_RATES
from nodegate.lab.server import NodeServer
from support.dataplane.rpc_nodes import rpc
from support.gateway import QUICK, declared
from support.nodes.rebased_pool import (
    CHANGES,
    EFFECTS,
    KEPT,
    RECIPIENT,
    UNCACHED,
    UNKNOWN,
    VOLUNTEER_ARCHIVE,
    WALLET,
    coin_at,
    directly,
    extend,
    history,
    pay,
    stake,
    still_lab,
    until_known,
)
from support.site import Client, Site, site

pytestmark = pytest.mark.scenario

METHODS = load_policy("rebased").policy.methods
READS = {name: method for name, method in METHODS.items() if method.idempotent and not method.deny}
NO_OBJECT = "0x" + "0b" * 32
DISPLAY = {"showDisplay": True}

FORMS = ("single", "named", "batch")
KEEPS = ("pruned", "pruned-cached", "restored-bare", "restored", "no-indexes")
FEATURES = {
    "default": "",
    "unheld": "[client]\nmax_concurrent = 60\n",  # such a client's requests have no executor
    "quorum": "".join(
        f'[methods."{name}"]\nquorum = 2\n' for name in READS if name != "iota_getChainIdentifier"
    ),
    "cache": "".join(
        f'[methods."{name}"]\ncache = 60\n'
        for name, each in READS.items()
        if each.history or each.state_index
    ),
}
PATIENT = QUICK + "max_stall = 3600\nmax_head_age = 3600\n"
"""The chain stands still, and a node that is behind has to stay in service."""
UNLIMITED = "[budget]\nper_10s = 1000000\nper_1m = 1000000\n"


@dataclass
class Read:
    call: dict[str, Any]
    is_provable: bool = True
    """False if a right result looks like a gap, so that only the archive node can vouch for it."""
    is_fixed: bool = False
    """New checkpoints cannot change the result, so an archive node that is behind can serve it."""


def reads_of_wallet(node: NodeServer) -> list[Read]:
    """Make a wallet's history, and return reads of its old and new data."""
    coin = coin_at(node)
    old, old_stake = pay(node), stake(node)
    extend(node, KEPT // 2)
    middle = pay(node)
    extend(node, KEPT * 3 // 4)
    new = [pay(node) for _ in range(12)]  # they fill HAProxy's buffer
    new_stake = stake(node)
    extend(node, 2)
    head = node.simulated.height(node.now())
    held = coin_at(node)
    held_id, past = held["coinObjectId"], {"objectId": coin["coinObjectId"], "version": "1"}
    events = ("iotax_queryEvents", {"Sender": WALLET.address})
    fixed = [
        *(rpc("iota_getCheckpoint", str(number)) for number in (1, head, head + 1000)),
        *(
            rpc("iota_getCheckpoints", cursor, 10, False)
            for cursor in (None, "7", str(head - KEPT - 1), str(head - KEPT + 20))
        ),
        rpc("iota_getCheckpoints", str(head - KEPT + 9), 20, True),
        *(
            rpc("iota_getTransactionBlock", each, options)
            for each in (old, middle, new[0])
            for options in (None, CHANGES)
        ),
        *(
            rpc("iota_multiGetTransactionBlocks", [new[0], each], options)
            for each in (old, middle, new[1])
            for options in (EFFECTS, CHANGES)
        ),
        rpc("iota_multiGetTransactionBlocks", [*new, old], CHANGES),
        *(rpc("iota_getEvents", each) for each in (old_stake, new_stake, new[0])),
        *(rpc("iota_isTransactionIndexedOnNode", each) for each in (old, new[0])),
        *(
            rpc(method, past["objectId"], 1)
            for method in ("iota_tryGetPastObject", "iota_tryGetObjectBeforeVersion")
        ),
        rpc("iota_tryMultiGetPastObjects", [past]),
        history(EFFECTS, newest_first=False, limit=2),
        history(EFFECTS, new[1], newest_first=True),
    ]
    current = [
        rpc("iota_getCheckpoints", str(head - 5), 100, False),
        rpc("iota_getCheckpoints", None, 5, True),
        rpc("iota_getTotalTransactionBlocks"),
        *(
            rpc("iota_getObject", each, options)
            for each in (held_id, NO_OBJECT)
            for options in (None, DISPLAY)
        ),
        rpc("iota_multiGetObjects", [held_id, NO_OBJECT], DISPLAY | {"showType": True}),
        rpc("iota_dryRunTransactionBlock", WALLET.pay(held, RECIPIENT, 1)[0]),
        *(history(options, newest_first=order) for options in (None, CHANGES) for order in (False, True)),
        history(CHANGES, newest_first=True, limit=3),
        history(CHANGES, new[-2], newest_first=False),
        *(rpc(*events, None, 50, order) for order in (False, True)),
        rpc("iotax_getOwnedObjects", RECIPIENT, {"options": DISPLAY}),
        rpc("iotax_getDynamicFields", EXCHANGE_RATES, None, 3),
        rpc("iotax_getDynamicFieldObject", EXCHANGE_RATES, {"type": "u64", "value": "1"}),
        rpc("iotax_getStakes", WALLET.address),
        rpc("iotax_getSmartAccounts", UNKNOWN),
        rpc("iotax_getCoinMetadata", "0x2::iota::IOTA"),
    ]
    unprovable = [
        *(rpc("iota_getTransactionBlock", UNKNOWN, options) for options in (None, CHANGES)),
        rpc("iota_multiGetTransactionBlocks", [new[0], UNKNOWN], EFFECTS),
        rpc("iota_getEvents", old),
    ]
    covered = {call["method"] for call in fixed + current}
    return [
        *(Read(call, is_fixed=True) for call in fixed),
        *(Read(call, is_provable=False, is_fixed=True) for call in unprovable),
        *map(Read, current),
        *(Read(plain_call(name)) for name in READS if name not in covered),
    ]


def plain_call(method: str) -> dict[str, Any]:
    """A call with the recipient's address for each argument that the policy requires."""
    values = {"array": [WALLET.address], "object": {"type": "u64"}}
    rules = (rule for path, rule in READS[method].args.items() if path.isdecimal() and rule.required)
    return rpc(method, *(values.get(rule.type or "", RECIPIENT) for rule in rules))


def is_refusal(response: Any) -> bool:
    """True for an error that says nothing false about the chain, as "not found" would."""
    texts = ("nodes with the oldest data", "no quorum", "no node ", "Index store not", "disabled feature")
    return any(text in response.get("error", {}).get("message", "") for text in texts)


@dataclass
class Truth:
    """Judges a gateway's responses. The `complete` node is not in the gateway's pool, and says what is true."""

    complete: NodeServer
    archive: NodeServer
    ordinary: Sequence[NodeServer]
    reads: list[Read]
    keeps: str
    feature: str
    rounds: int = 0

    def depends_on_history(self, read: Read) -> bool:
        """Whether the policy or the ordinary nodes' own response shows that it matters what they keep."""
        method = READS[read.call["method"]]
        differs = directly(self.ordinary[0], read.call) != directly(self.complete, read.call)
        return differs or method.history or method.state_index

    def may_fail(self, read: Read, archive: str) -> bool:
        truth = directly(self.complete, read.call)
        if truth.get("error", {}).get("code") == -32601:
            return True  # no node has the method
        is_right = directly(self.ordinary[0], read.call) == truth
        # An incomplete index may be right about an owner, but nothing shows that.
        is_provable = read.is_provable and not (
            READS[read.call["method"]].state_index and self.keeps == "restored-bare"
        )
        archive_serves = archive == "up" or (archive == "behind" and read.is_fixed)
        if self.feature == "quorum":
            return not is_right or not (archive_serves or is_provable)
        return not archive_serves and not (is_right and is_provable)

    async def faults(self, client: Client, archive: str) -> list[str]:
        """Send each read once, and list what is wrong with the responses while the archive node is in this state."""
        slots = asyncio.Semaphore(28)  # refusals wait for an archive node that is behind
        self.rounds += 1
        turn = KEEPS.index(self.keeps) + list(FEATURES).index(self.feature) + self.rounds

        async def fault(number: int, read: Read) -> str:
            form = FORMS[(turn + number) % len(FORMS)]
            names = (each.partition("|")[0] for each in READS[read.call["method"]].params)
            named = read.call | {"params": dict(zip(names, read.call["params"], strict=False))}
            async with slots:
                response = await client.send(
                    {"single": read.call, "named": named, "batch": [read.call]}[form]
                )
            response = response[0] if isinstance(response, list) else response
            is_error = is_refusal(response)
            if response == directly(self.complete, read.call) or (is_error and self.may_fail(read, archive)):
                return ""
            return f"archive {archive}, {form}: {read.call['method']} {read.call['params']!s:.200}: {response!s:.200}"

        await client.send(rpc("iota_getLatestCheckpointSequenceNumber"))
        # The other reads are the same whatever the nodes keep, so one kind of pool is enough for them.
        faults = (
            fault(number, read)
            for number, read in enumerate(self.reads)
            if self.keeps == KEEPS[0] or self.depends_on_history(read)
        )
        return list(filter(None, await asyncio.gather(*faults)))

    async def faults_of_both(self, archives_client: Client, client: Client) -> list[str]:
        """What is wrong for a client of the working archive node, and for one of an ordinary node."""
        own = [f"own {each}" for each in await self.faults(archives_client, "up")]
        return own + await self.faults(client, "up")


@asynccontextmanager
async def judged_pool(
    keeps: str, feature: str, archives_lines: str = ""
) -> AsyncIterator[tuple[Site, Truth, list[Client]]]:
    """Also yields a client of the archive node and one of an ordinary node. No case can share its gateway: the cache
    would have the results of an earlier one."""
    lab = still_lab()
    complete, archive, *ordinary = await lab.start(4, "rebased")
    truth = Truth(complete, archive, ordinary, reads_of_wallet(complete), keeps, feature)
    for node in ordinary:
        await lab.fault(node.id, keeps, **({} if keeps == "no-indexes" else {"milestones": KEPT}))
    toml = PATIENT + declared([archive]) + archives_lines
    policy = f'kind = "rebased"\n{UNLIMITED}{FEATURES[feature]}'
    async with site(lab, nodes=ordinary, toml=toml, policy=policy) as started:
        await until_known(started.gateway, [archive, *ordinary])
        yield started, truth, await started.clients_of([archive, ordinary[0]], UNCACHED)


@pytest.mark.parametrize("feature", FEATURES)
@pytest.mark.parametrize("keeps", KEEPS)
async def test_every_read_gets_the_truth_or_an_error_where_no_node_could_serve(
    keeps: str, feature: str
) -> None:
    async with judged_pool(keeps, feature) as (started, truth, (archives_client, client)):
        faults = await truth.faults_of_both(archives_client, client)
        await started.lab.fault(truth.archive.id, "frozen")
        await asyncio.sleep(0.01)  # the next checkpoint must be later
        extend(truth.complete)
        faults += await truth.faults(client, "behind")
        await started.lab.fault(truth.archive.id, "refuse")
        await started.gateway.until_out(truth.archive.id)
        faults += await truth.faults(client, "down")
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize(
    ("keeps", "feature"),
    [
        *((keeps, "default") for keeps in KEEPS),
        ("pruned", "unheld"),
        ("restored-bare", "quorum"),
        ("pruned-cached", "cache"),
    ],
)
async def test_every_read_gets_the_truth_from_a_volunteers_archive_node(keeps: str, feature: str) -> None:
    async with judged_pool(keeps, feature, VOLUNTEER_ARCHIVE) as (_, truth, clients):
        faults = await truth.faults_of_both(*clients)
    assert not faults, "\n".join(faults)
