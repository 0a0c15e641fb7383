"""Every read of an IOTA Rebased wallet gets a complete node's result, or an error where no node could serve it.

The cases are generated: each allowed read, in each form, is crossed with what the client's node keeps, the archive node's
state, and the features that choose among results."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import pytest

from nodegate.kinds.policies import load_policy
from nodegate.lab.lab import Lab
from nodegate.lab.rebased.fields import EXCHANGE_RATES
from nodegate.lab.server import NodeServer
from support.gateway import QUICK, Gateway, declared
from support.nodes.rebased_pool import (
    CHANGES,
    EFFECTS,
    KEPT,
    RECIPIENT,
    UNKNOWN,
    VOLUNTEER_ARCHIVE,
    WALLET,
    Client,
    clients_of,
    coin_at,
    directly,
    extend,
    history,
    pay,
    rpc,
    stake,
    still_lab,
    until_known,
)

pytestmark = pytest.mark.scenario

METHODS = load_policy("rebased").policy.methods
READS = {name: method for name, method in METHODS.items() if method.idempotent and not method.deny}
NO_OBJECT = "0x" + "0b" * 32
DISPLAY = {"showDisplay": True}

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
class Pool:
    """The `complete` node is not in the gateway's pool, and says what is true."""

    complete: NodeServer
    archive: NodeServer
    ordinary: Sequence[NodeServer]
    reads: list[Read]
    keeps: str
    feature: str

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
        """What is wrong with the responses while the archive node is in this state."""
        slots = asyncio.Semaphore(28)  # refusals wait for an archive node that is behind

        async def fault(read: Read, form: str) -> str:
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
        found = await asyncio.gather(
            *(fault(read, form) for form in ("single", "named", "batch") for read in self.reads)
        )
        return list(filter(None, found))

    async def faults_of_both(self, archives_client: Client, client: Client) -> list[str]:
        """What is wrong for a client of the working archive node, and for one of an ordinary node."""
        own = [f"own {each}" for each in await self.faults(archives_client, "up")]
        return own + await self.faults(client, "up")


async def pool_of(lab: Lab, keeps: str, feature: str) -> Pool:
    complete, archive, *ordinary = await lab.start(4, "rebased")
    reads = reads_of_wallet(complete)
    for node in ordinary:
        await lab.fault(node.id, keeps, **({} if keeps == "no-indexes" else {"milestones": KEPT}))
    return Pool(complete, archive, ordinary, reads, keeps, feature)


@pytest.mark.parametrize("feature", FEATURES)
@pytest.mark.parametrize("keeps", ["pruned", "pruned-cached", "restored-bare", "restored", "no-indexes"])
async def test_every_read_gets_the_truth_or_an_error_where_no_node_could_serve(
    keeps: str, feature: str
) -> None:
    policy = f'kind = "rebased"\n{UNLIMITED}{FEATURES[feature]}'
    async with still_lab() as lab:
        pool = await pool_of(lab, keeps, feature)
        archive, nodes = pool.archive, [pool.archive, *pool.ordinary]
        async with Gateway(
            pool.ordinary, toml=PATIENT + declared([archive]) + VOLUNTEER_ARCHIVE, policy=policy
        ) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, nodes[:2]) as clients:
                faults = [f"a volunteer's {each}" for each in await pool.faults_of_both(*clients)]
        async with Gateway(nodes, toml=PATIENT, policy=policy) as gateway:
            await until_known(gateway, nodes)
            async with clients_of(gateway, nodes[:2]) as (archives_client, client):
                faults += await pool.faults_of_both(archives_client, client)
                await lab.fault(archive.id, "frozen")
                await asyncio.sleep(0.01)  # the next checkpoint must be later
                extend(pool.complete)
                faults += await pool.faults(client, "behind")
                await lab.fault(archive.id, "refuse")
                await gateway.until_out(archive.id)
                faults += await pool.faults(client, "down")
    assert not faults, "\n".join(faults)
