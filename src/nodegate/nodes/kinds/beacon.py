"""Kind `beacon`: the consensus client beside each Ethereum node (ethereum/beacon-APIs).

`/eth/v1/node/syncing` says how far the node is behind the clock: heights are slots here. All else may be
closed. A node whose execution client is away, or that has not verified its head with it, serves validators
nothing that they could use, and counts as ill.

Options: `max_unfinalized` (default 10) is how many epochs the last finalized one may be behind the head. A
node on a minority's fork follows the clock as others do, and finalizes nothing."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from nodegate.common.errors import Malformed
from nodegate.common.model import Answer, Criteria, Node, Question, Reading, Seconds, Traffic
from nodegate.common.ports import Conventions
from nodegate.nodes.kinds.adapter import Check, Conversation, KindAdapter, Told, whole_number
from nodegate.nodes.kinds.fields import MAX_TEXT, optional_quantity, parse_object, part, quantity

SYNCING: Final = "/eth/v1/node/syncing"
VERSION: Final = "/eth/v1/node/version"
PEERS: Final = "/eth/v1/node/peer_count"
CONTRACT: Final = "/eth/v1/config/deposit_contract"
"""Where the chain's id stands; the rest of the configuration is long."""
FINALITY: Final = "/eth/v1/beacon/states/head/finality_checkpoints"
FURTHER: Final = (VERSION, PEERS, CONTRACT, FINALITY)

SLOTS: Final = 32
"""Slots in an epoch of Ethereum's networks. Gnosis has 16: there no node is taken for one on a fork."""

MAX_UNFINALIZED: Final = 10

_SOFTWARE = re.compile(r"([^/]+)/v?([0-9][^/ ]*)")
"""`Lighthouse/v8.0.1-e42406d/x86_64-linux`, `Prysm/v6.0.4 (linux amd64)`."""


class Beacon(KindAdapter):
    kind = "beacon"
    # A validator tells its node what it will need of it later.
    traffic = Traffic(affinity=True, beacon_errors=True)
    criteria = Criteria(max_lag=2, min_peers=1, max_latency=Seconds(2.0))

    conventions = Conventions(
        port=5052,
        headers={"Accept": "application/json"},
        policy=("nodegate.nodes.kinds", "beacon.toml"),
        guarded=True,
        label="Beacon node (Ethereum consensus)",
        peers="Beacon nodes tell their peers, and take none by their API (`nodegate nodes show` has their number). Set "
        "them with the client's own options",
    )

    _options: Mapping[str, Check] = {"max_unfinalized": whole_number}

    def conversation(self, node: Node) -> Conversation[Told]:
        """How far the node is; then all that it need not tell."""
        (answer,) = yield (_question(SYNCING),)
        if answer.status != 200:
            raise Malformed(f"{SYNCING}: status {answer.status}")
        state = part(parse_object(answer.body), "data")
        answers = yield tuple(_question(path, further=True) for path in FURTHER)
        further = dict(zip(FURTHER, map(_told, answers), strict=True))
        head = quantity(state.get("head_slot"), "head_slot")
        chain = optional_quantity(further.get(CONTRACT, {}).get("chain_id"))
        software = _SOFTWARE.match(str(further.get(VERSION, {}).get("version")))
        finalized = further.get(FINALITY, {}).get("finalized")
        epoch = optional_quantity(finalized.get("epoch")) if isinstance(finalized, dict) else None
        behind = head // SLOTS - epoch if epoch is not None else 0
        most = node.options.get("max_unfinalized", MAX_UNFINALIZED)
        forked = behind > (most if type(most) is int else MAX_UNFINALIZED)
        warning = f"its last finalized epoch is {behind} behind its head: it may be on a fork"
        reading = Reading(
            height=head,
            claimed_tip=head + (optional_quantity(state.get("sync_distance")) or 0),
            syncing=state.get("is_syncing") is True,
            peers=optional_quantity(further.get(PEERS, {}).get("connected")),
            chain=None if chain is None else str(chain),
            app=software and software[1][:MAX_TEXT],
            version=software and software[2][:MAX_TEXT],
            healthy=state.get("el_offline") is not True and state.get("is_optimistic") is not True,
            epoch=epoch,
            expected=not forked,
            note=warning if forked else "",
        )
        return Told(reading)


def _question(path: str, *, further: bool = False) -> Question:
    headers = {"Accept": "application/json"}
    return Question(method="GET", path=path, headers=headers, parallel=further, optional=further)


def _told(answer: Answer) -> Mapping[str, Any]:
    """What an answer says that a node may keep to itself: nothing then."""
    try:
        return part(parse_object(answer.body), "data") if answer.status == 200 else {}
    except Malformed:
        return {}
