"""Kind `beacon`: the consensus client beside each Ethereum node (ethereum/beacon-APIs).

Heights are slots here. The probe requires only `/eth/v1/node/syncing`, which reports how many slots the node is behind
the clock. A node whose execution client is offline, or has not verified the head, is useless to validators and counts
as unhealthy.

Options:

- `max_unfinalized` (default 10): how many epochs finality may lag behind the head. This detects a node on a minority
  fork, which keeps up with the clock but finalizes nothing.
- `first_block`: the node's oldest block. Without it, probes search for that block.
- `first_blob` or `kept_blobs`: how far back the node has blobs. Without them, probes search for its oldest blobs.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from nodegate.chains.beacon import blobs, checks, history
from nodegate.errors import Malformed
from nodegate.kinds.adapter import Conversation, KindAdapter, OptionValidator, ProbeResult, whole_number
from nodegate.kinds.documents import dig, document_of
from nodegate.kinds.fields import MAX_STRING_LENGTH, optional_quantity, parse_object, part, quantity
from nodegate.model import Criteria, Node, Question, Reading, Responses, Seconds, Traffic
from nodegate.model.lanes import OLD_BLOCKS
from nodegate.ports import Conventions

SYNCING: Final = "/eth/v1/node/syncing"
VERSION: Final = "/eth/v1/node/version"
PEERS: Final = "/eth/v1/node/peer_count"
CONTRACT: Final = "/eth/v1/config/deposit_contract"
"""The route from which the chain id is read. The full chain configuration has it too, but is large."""
FINALITY: Final = checks.FINALITY
OPTIONAL_PATHS: Final = (VERSION, PEERS, CONTRACT, FINALITY)

SLOTS_PER_EPOCH: Final = 32
"""Slots per epoch on Ethereum's networks. Gnosis has 16, so forks are never detected there."""

MAX_UNFINALIZED_EPOCHS: Final = 10

_SOFTWARE = re.compile(r"([^/]+)/v?([0-9][^/ ]*)")
"""Matches the name and version in strings such as `Lighthouse/v8.0.1-e42406d/x86_64-linux` and `Prysm/v6.0.4 (linux
amd64)`."""

_RESPONSES = Responses(
    # 202: a block was broadcast, but failed validation. 206: the health check of a node that is syncing.
    statuses=(200, 202, 204, 206),
    content_types=(
        "application/json",
        "application/octet-stream",
        "text/event-stream",
    ),  # the binary one is SSZ
    headers=("eth-*",),  # the fork, and the value of a produced block
)


class Beacon(KindAdapter):
    kind = "beacon"
    # Sessions are sticky, because a validator tells its node in advance what it will need, and must return there.
    traffic = Traffic(responses=_RESPONSES, affinity=True, coded_style=True)
    criteria = Criteria(unit="slot", max_lag=2, min_peers=1, max_latency=Seconds(2.0))

    conventions = Conventions(
        port=5052,
        headers={"Accept": "application/json"},
        policy=(__name__, "beacon.toml"),
        guarded=True,
        label="Beacon node (Ethereum consensus)",
        peers="Beacon nodes list their peers, but their API cannot add any (`nodegate nodes show` has the count). Set "
        "them with the client's own options",
    )

    _options: Mapping[str, OptionValidator] = {
        "max_unfinalized": whole_number,
        history.FIRST_BLOCK: whole_number,
        **blobs.SEARCH.options,
    }

    blocks = staticmethod(checks.blocks)

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        """Probe a beacon node: request its sync status, then details such as its version, peers and finality. Finally,
        continue the searches for its oldest blocks and blobs."""
        (response,) = yield (_request(SYNCING),)
        if response.status != 200:
            raise Malformed(f"{SYNCING}: status {response.status}")
        state = part(parse_object(response.body), "data")
        # Finality changes only with the head, so its response can be reused while the head stays the same.
        keys = {VERSION: "version", FINALITY: str(optional_quantity(state.get("head_slot")))}
        responses = yield tuple(
            _request(path, further=True, reuse_key=keys.get(path, "")) for path in OPTIONAL_PATHS
        )
        optional = dict(zip(OPTIONAL_PATHS, map(document_of, responses), strict=True))
        head = quantity(state.get("head_slot"), "head_slot")
        chain = optional_quantity(dig(optional, CONTRACT, "data", "chain_id"))
        software = _SOFTWARE.match(str(dig(optional, VERSION, "data", "version")))
        epoch = optional_quantity(dig(optional, FINALITY, "data", "finalized", "epoch"))
        behind = head // SLOTS_PER_EPOCH - epoch if epoch is not None else 0
        limit = node.options.get("max_unfinalized")
        if type(limit) is not int:
            limit = MAX_UNFINALIZED_EPOCHS
        forked = behind > limit
        warning = f"its last finalized epoch is {behind} behind its head: it may be on a fork"
        first_block, learned = yield from history.probe_history(node, head)
        if first_block is not None and history.is_settled(node.options):
            learned = {**learned, **(yield from blobs.probe_blobs(node, head, first_block))}
        options = {**node.options, **learned}
        reading = Reading(
            height=head,
            claimed_tip=head + (optional_quantity(state.get("sync_distance")) or 0),
            syncing=state.get("is_syncing") is True,
            peers=optional_quantity(dig(optional, PEERS, "data", "connected")),
            chain=None if chain is None else str(chain),
            app=software and software[1][:MAX_STRING_LENGTH],
            version=software and software[2][:MAX_STRING_LENGTH],
            healthy=state.get("el_offline") is not True and state.get("is_optimistic") is not True,
            epoch=epoch,
            first_block=first_block,
            soft_limits=() if history.is_settled(options) else (OLD_BLOCKS,),
            blobs=blobs.SEARCH.reach(options, head),
            expected=not forked,
            note=warning if forked else "",
        )
        return ProbeResult(reading, options if learned else {})


def _request(path: str, *, further: bool = False, reuse_key: str = "") -> Question:
    headers = {"Accept": "application/json"}
    return Question(
        method="GET", path=path, headers=headers, parallel=further, optional=further, reuse_key=reuse_key
    )
