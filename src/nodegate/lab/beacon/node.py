"""A simulated beacon node, modelled on Prysm where clients differ. Slots are the heights of the lab's chain. Pure."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final
from urllib.parse import parse_qs

from nodegate.lab.beacon.validators import (
    FORK,
    SLOTS_PER_EPOCH,
    SSZ,
    ZERO_ADDRESS,
    Gossip,
    Registrations,
    error,
    performance,
    proposer_of,
    pubkey_of,
)
from nodegate.lab.chain import RETAINED_BLOCKS, Chain, ChainNode
from nodegate.lab.evm.node import CHAIN_ID, OTHER_CHAIN_ID
from nodegate.lab.faults import Fault, FaultName
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Forwarded, Rejected, Reply, Streamed, Work
from nodegate.model import Instant, Seconds

UNFINALIZED_EPOCHS: Final = 2
"""Finality lags this many epochs behind the head."""

GENESIS_BALANCE: Final = 32_000_000_000
"""In Gwei. Every validator earns one Gwei per slot."""

EVENTS_PATH: Final = "/eth/v1/events"

BLOBS_PER_BLOCK: Final = 6

_BLOB: Final = "0x" + "00" * 131_072
# How many recent slots a lookup by block root searches. An older block is found only if its root was served before.
_ROOT_LOOKUP_SLOTS: Final = 4 * SLOTS_PER_EPOCH


class BeaconChain(Chain):
    """The chain shared by all beacon nodes."""

    @cached_property
    def empty_slots(self) -> set[int]:
        """The slots without a block. Add to it to simulate missed proposals."""
        return set()

    @cached_property
    def blobless_slots(self) -> set[int]:
        """The slots whose blocks have no blobs."""
        return set()

    def commitments(self, slot: int) -> list[bytes]:
        """The KZG commitments of the block at `slot`, one per blob."""
        count = 0 if slot in self.blobless_slots else BLOBS_PER_BLOCK
        return [hashlib.sha384(f"{self.seed}/{slot}/{index}".encode()).digest() for index in range(count)]

    @cached_property
    def orphaned(self) -> dict[int, int]:
        """Maps the slot of each orphaned block to the slot of the block that skipped it in a reorg."""
        return {}

    @cached_property
    def named_slots(self) -> dict[str, int]:
        """Maps each block root that a response has included to its slot, oldest first."""
        return {}

    def orphan(self, depth: int, now: Instant) -> None:
        """Simulate a reorg: the next slot's block will skip the latest `depth` slots, which then count as empty."""
        head = self.height(now)
        for slot in range(head - depth + 1, head + 1):
            self.orphaned.setdefault(slot, head + 1)

    def has_block(self, slot: int, head: int) -> bool:
        """True if the chain that ends at the slot `head` has a block at `slot`."""
        return slot not in self.empty_slots and head < self.orphaned.get(slot, head + 1)

    def last_block(self, slot: int, head: int) -> int:
        """The slot of the newest block at or before `slot`, in the chain that ends at the slot `head`."""
        while not self.has_block(slot, head):
            slot -= 1
        return slot


@dataclass(frozen=True, slots=True)
class _Call:
    """A request, its path parameters, and the time at which it is handled."""

    request: Request
    parameters: dict[str, str]
    now: Instant

    def query(self, name: str) -> list[str]:
        return parse_qs(self.request.target.partition("?")[2]).get(name, [])

    def number(self, name: str) -> int:
        """Read a path or query parameter as an integer. Raises Rejected."""
        text = self.parameters.get(name) or "".join(self.query(name))
        if not _is_number(text):
            raise Rejected(error(400, f"{name} is invalid"))
        return int(text)


class BeaconNode(ChainNode):
    """A simulated beacon node. If `events` is set, requests for its event stream are forwarded to that URL.

    The fault `refuse` stands for a stopped process, so it also makes the node forget its validators' registrations."""

    kind = "beacon"
    chain: BeaconChain

    def __init__(self, chain: BeaconChain, *, name: str, delay: Seconds, events: str | None = None) -> None:
        super().__init__(chain, name=name, delay=delay)
        self.events = events
        self.registrations = Registrations()
        self.published = Gossip()
        # Slots whose blob list is returned empty, even if they are recent.
        self.lost_blobs: set[int] = set()

    def set_fault(self, fault: Fault | None, now: Instant) -> None:
        super().set_fault(fault, now)
        if self.has_fault(FaultName.REFUSE):
            self.registrations = Registrations()

    def dispatch(self, request: Request, now: Instant) -> tuple[str, Reply | Work | Forwarded | Streamed]:
        path = request.target.partition("?")[0]
        if (request.method, path) == ("GET", EVENTS_PATH):
            return path, self._event_stream(_Call(request, {}, now))
        matches = [(route, found) for route in _ROUTES if (found := route.pattern.fullmatch(path))]
        for route, found in matches:
            if route.method == request.method:
                return route.path, route.bind(self, request, found.groupdict())
        if matches:
            return "unknown", error(405, "Method not allowed")
        return "unknown", error(404, "Not found")

    def _distance(self, now: Instant) -> int:
        return self.latest(now) - self.height(now)

    def _health(self, call: _Call) -> Reply:
        return Reply(status=206 if self._distance(call.now) else 200)

    def _syncing(self, call: _Call) -> Reply:
        head = self._slot_of("head", call.now)
        distance = self.latest(call.now) - head
        return _data(
            head_slot=str(head),
            sync_distance=str(distance),
            is_syncing=distance > SLOTS_PER_EPOCH,
            is_optimistic=False,
            el_offline=self.has_fault(FaultName.UNHEALTHY),
        )

    def _contract(self, call: _Call) -> Reply:
        del call
        wrong = self.has_fault(FaultName.WRONG_CHAIN)
        reported_id = OTHER_CHAIN_ID if wrong else CHAIN_ID
        return _data(chain_id=str(reported_id), address=ZERO_ADDRESS)

    def _event_stream(self, call: _Call) -> Reply | Forwarded | Streamed:
        if self.events is not None:
            return Forwarded(self.events)
        topics = ",".join(call.query("topics")).split(",")
        if topics == [""]:
            return error(400, "No topics specified")
        sent = self.height(call.now)

        def poll(now: Instant) -> bytes:
            nonlocal sent
            slots = range(sent + 1, self.height(now) + 1)
            sent += len(slots)
            return b"".join(
                self._event(topic, slot, now)
                for slot in slots
                for topic in ("block", "head")
                if topic in topics and slot not in self.chain.empty_slots
            )

        return Streamed(poll)

    def _event(self, topic: str, slot: int, now: Instant) -> bytes:
        data = {"slot": str(slot), "block": self._root(slot, now), "execution_optimistic": False}
        return f"event: {topic}\ndata: {json.dumps(data)}\n\n".encode()

    def _last_block(self, slot: int, now: Instant) -> int:
        return self.chain.last_block(slot, self.height(now))

    def _root(self, slot: int, now: Instant) -> str:
        """A block's root, remembered so that a client can look the block up by it."""
        root = self.hash_of(slot, now)
        named = self.chain.named_slots
        named[root] = slot
        if len(named) > RETAINED_BLOCKS:
            del named[next(iter(named))]
        return root

    def _finalized_slot(self, now: Instant) -> int:
        return max(0, self.height(now) // SLOTS_PER_EPOCH - UNFINALIZED_EPOCHS) * SLOTS_PER_EPOCH

    def _lacks_history(self, slot: int) -> bool:
        """Whether the slot lies between genesis and the checkpoint from which the node was synced."""
        kept = self.fault_blocks(FaultName.CHECKPOINT_SYNCED)
        return kept > 0 and 0 < slot < self.chain.height(self._since) - kept

    def _slot_of(self, name: str, now: Instant) -> int:
        """The slot of a block or state given by name, slot or block root. Raises Rejected."""
        head = self.height(now)
        if self.has_fault(FaultName.FALSE_FINALITY):
            finalized = head
        else:
            finalized = self._finalized_slot(now)
        slots = {"genesis": 0, "head": head, "finalized": finalized}
        if name in slots:
            return self._last_block(slots[name], now)
        if _is_number(name) and int(name) <= head:
            return int(name)
        if name.startswith("0x"):
            named = self.chain.named_slots.get(name, head)
            known: list[int] = [named, *range(head, head - _ROOT_LOOKUP_SLOTS, -1)]
            for slot in known:
                if slot <= head and self.hash_of(slot, now) == name:
                    return slot
        raise Rejected(error(404, "Not found"))

    def _block_slot(self, call: _Call) -> int:
        """The slot of the requested block. Raises Rejected with the same 404 for an empty slot and missing history."""
        name = call.parameters["block"]
        slot = self._slot_of(name, call.now)
        if self._latest_block(name, slot, call.now) != slot or self._lacks_history(slot):
            raise Rejected(error(404, f"No block at slot {slot}"))
        return slot

    def _latest_block(self, name: str, slot: int, now: Instant) -> int:
        """The slot of the newest block at or before `slot`, for a request that identifies its block or state by `name`.

        Blocks that a reorg has orphaned are skipped, unless `name` is a block root."""
        if name.startswith("0x"):
            return self.chain.last_block(slot, slot)
        return self._last_block(slot, now)

    def _envelope(self, slot: int, now: Instant, data: Any) -> dict[str, Any]:
        is_finalized = slot <= self._finalized_slot(now) and slot not in self.chain.orphaned
        return {"execution_optimistic": False, "finalized": is_finalized, "data": data}

    def _message(self, slot: int, now: Instant) -> dict[str, Any]:
        parent = self.chain.last_block(slot - 1, slot)
        return {
            "slot": str(slot),
            "proposer_index": str(proposer_of(self.chain.seed, slot)),
            "parent_root": self._root(parent, now),
        }

    def _header(self, call: _Call) -> Reply:
        slot = self._block_slot(call)
        header = {"message": self._message(slot, call.now)}
        is_canonical = self.chain.has_block(slot, self.height(call.now))
        data = {"root": self._root(slot, call.now), "canonical": is_canonical, "header": header}
        return Reply(document=self._envelope(slot, call.now, data))

    def _block(self, call: _Call) -> Reply:
        slot = self._block_slot(call)
        body = {"blob_kzg_commitments": [f"0x{each.hex()}" for each in self.chain.commitments(slot)]}
        message = self._message(slot, call.now) | {"body": body}
        return _versioned(call, self._envelope(slot, call.now, {"message": message}))

    def _block_root(self, call: _Call) -> Reply:
        slot = self._block_slot(call)
        return Reply(document=self._envelope(slot, call.now, {"root": self._root(slot, call.now)}))

    def _block_rewards(self, call: _Call) -> Reply:
        slot = self._block_slot(call)
        data = {"proposer_index": str(proposer_of(self.chain.seed, slot)), "total": "1"}
        return Reply(document=self._envelope(slot, call.now, data))

    def has_blobs(self, slot: int, now: Instant) -> bool:
        depth = self.height(now) - slot
        is_pruned = 0 < self.fault_blocks(FaultName.PRUNED_BLOBS) <= depth or self._lacks_history(slot)
        return depth >= 0 and not is_pruned and slot not in self.lost_blobs

    def _blobs(self, call: _Call) -> Reply:
        return _blob_list(call, [_BLOB for _ in self._blob_indices(call)])

    def _blob_sidecars(self, call: _Call) -> Reply:
        return _blob_list(call, [{"index": str(index), "blob": _BLOB} for index in self._blob_indices(call)])

    def _blob_indices(self, call: _Call) -> list[int]:
        """The indices of the requested blobs. As in Prysm 5, those that the node lacks are omitted. Raises Rejected."""
        slot = self._block_slot(call)
        if self.has_fault(FaultName.NO_BLOBS):
            raise Rejected(error(400, "Too few data columns"))
        if not self.has_blobs(slot, call.now):
            return []
        wanted = set(",".join(call.query("indices") + call.query("versioned_hashes")).split(",")) - {""}
        return [
            index
            for index, commitment in enumerate(self.chain.commitments(slot))
            if not wanted or wanted & {str(index), versioned_hash(commitment)}
        ]

    def _finality(self, call: _Call) -> Reply:
        finalized = self._finalized_slot(call.now)
        slots = {
            "finalized": finalized,
            "current_justified": finalized + SLOTS_PER_EPOCH,
            "previous_justified": finalized,
        }
        checkpoints = {}
        for name, slot in slots.items():
            root = self._root(self._last_block(slot, call.now), call.now)
            checkpoints[name] = {"epoch": str(slot // SLOTS_PER_EPOCH), "root": root}
        return _data(**checkpoints)

    def _state(self, call: _Call, **fields: str) -> dict[str, Any]:
        """Build the response about the requested beacon state. All validators have the same balance.

        A node without the history for that slot returns a wrong state, as if every slot had been empty. As in Prysm,
        `finalized` is true only for the states of empty slots, and therefore also for these wrong states."""
        name = call.parameters["state"]
        slot = self._slot_of(name, call.now)
        root = self._root(self._latest_block(name, slot, call.now), call.now)
        is_wrong = self._lacks_history(slot)
        earned = 0 if is_wrong else slot
        data = {
            "slot": str(slot),
            "latest_block_root": root,
            "balance": str(GENESIS_BALANCE + earned),
            **fields,
        }
        document = self._envelope(slot, call.now, data)
        document["finalized"] &= is_wrong or slot in self.chain.empty_slots
        return document

    def _validator(self, call: _Call) -> Reply:
        return Reply(document=self._state(call, index=str(call.number("index"))))

    def _whole_state(self, call: _Call) -> Reply:
        return _versioned(call, self._state(call))

    def _require_synced(self, now: Instant) -> None:
        if self._distance(now) > SLOTS_PER_EPOCH:
            raise Rejected(error(503, "The node is syncing"))

    def _require_execution(self) -> None:
        if self.has_fault(FaultName.DEAD_EXECUTION, FaultName.UNHEALTHY):
            raise Rejected(error(500, "The execution client refused the connection"))

    def _proposer_duties(self, call: _Call) -> Reply:
        self._require_synced(call.now)
        first = call.number("epoch") * SLOTS_PER_EPOCH
        duties = []
        for slot in range(first, first + SLOTS_PER_EPOCH):
            index = proposer_of(self.chain.seed, slot)
            duties.append({"pubkey": pubkey_of(index), "validator_index": str(index), "slot": str(slot)})
        root = self._root(self._last_block(first - 1, call.now), call.now)
        return Reply(document={"dependent_root": root, "execution_optimistic": False, "data": duties})

    def _produce_block(self, call: _Call) -> Reply:
        """Build a block for any slot, so that a test need not wait for the clock."""
        self._require_synced(call.now)
        self._require_execution()
        slot = call.number("slot")
        proposer = proposer_of(self.chain.seed, slot)
        recipient = self.registrations.fee_recipients.get(proposer, ZERO_ADDRESS)
        block = self._message(slot, call.now) | {"body": {"execution_payload": {"fee_recipient": recipient}}}
        document = {
            "execution_payload_blinded": False,
            "execution_payload_value": "1",
            "consensus_block_value": "1",
            "data": {"block": block, "kzg_proofs": [], "blobs": []},
        }
        headers = {
            "Eth-Execution-Payload-Blinded": "false",
            "Eth-Execution-Payload-Value": "1",
            "Eth-Consensus-Block-Value": "1",
        }
        return _versioned(call, document, **headers)

    def _attestation_data(self, call: _Call) -> Reply:
        self._require_synced(call.now)
        root = self._root(self._slot_of("head", call.now), call.now)
        return _data(slot=str(call.number("slot")), index="0", beacon_block_root=root)

    def _publish_block(self, call: _Call) -> Reply:
        self._require_synced(call.now)
        self._require_execution()
        return self.published.publish(call.request)

    def _publish(self, call: _Call) -> Reply:
        return self.published.publish(call.request)

    def _prepare_proposers(self, call: _Call) -> Reply:
        return self.registrations.prepare_proposers(call.request)

    def _register_with_builder(self, call: _Call) -> Reply:
        if self.has_fault(FaultName.NO_BUILDER):
            return error(400, "No builder is configured")
        return self.registrations.register_with_builder(call.request)

    def _subscribe_to_committees(self, call: _Call) -> Reply:
        self._require_synced(call.now)
        return self.registrations.subscribe_to_committees(call.request)

    def _subscribe_to_sync_committees(self, call: _Call) -> Reply:
        self._require_synced(call.now)
        epoch = self.height(call.now) // SLOTS_PER_EPOCH
        return self.registrations.subscribe_to_sync_committees(call.request, epoch)


class _Route:
    """An endpoint. `path` has `{name}` for each parameter, and is the key of the node's request counter."""

    def __init__(self, method: str, path: str, handler: Callable[[BeaconNode, _Call], Reply]) -> None:
        self.method = method
        self.path = path
        self.pattern = re.compile(re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", path))
        self._handler = handler

    def bind(self, node: BeaconNode, request: Request, parameters: dict[str, str]) -> Work:
        """Wrap the handler as deferred work, so that a slow or hanging node changes no state before it responds."""

        def run(now: Instant) -> Reply:
            if node.has_fault(FaultName.ERROR):
                return Reply()  # the server replaces this with the fault's error response
            return self._handler(node, _Call(request, parameters, now))

        return Work(run=run)


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) < 20


def _data(**fields: Any) -> Reply:
    return Reply(document={"data": fields})


def versioned_hash(commitment: bytes) -> str:
    return "0x01" + hashlib.sha256(commitment).digest()[1:].hex()


def _blob_list(call: _Call, items: list[Any]) -> Reply:
    """Return a list of blobs as JSON or SSZ. An SSZ list of fixed-size items has no header, so it can be zero bytes."""
    if call.request.headers.get("accept", "").startswith(SSZ):
        return Reply(document=bytes.fromhex(_BLOB[2:]) * len(items), headers={"Content-Type": SSZ})
    return Reply(document={"data": items})


def _versioned(call: _Call, document: dict[str, Any], **headers: str) -> Reply:
    """Build a response with the fork's name. A client that asks for SSZ gets the JSON of `data`, labelled as SSZ."""
    headers["Eth-Consensus-Version"] = FORK
    headers["Access-Control-Expose-Headers"] = ", ".join(headers)
    if call.request.headers.get("accept", "").startswith(SSZ):
        headers["Content-Type"] = SSZ
        return Reply(document=json.dumps(document["data"]).encode(), headers=headers)
    return Reply(document={"version": FORK, **document}, headers=headers)


_ROUTES: Final = (
    _Route("GET", "/eth/v1/node/health", BeaconNode._health),
    _Route("GET", "/eth/v1/node/syncing", BeaconNode._syncing),
    _Route("GET", "/eth/v1/node/version", lambda *_: _data(version="Lighthouse/v8.0.1-lab/x86_64-linux")),
    _Route("GET", "/eth/v1/node/peer_count", lambda *_: _data(connected="64", disconnected="3")),
    _Route("GET", "/eth/v1/config/spec", lambda *_: _data(SLOTS_PER_EPOCH=str(SLOTS_PER_EPOCH))),
    _Route("GET", "/eth/v1/config/deposit_contract", BeaconNode._contract),
    _Route("GET", "/eth/v1/beacon/headers/{block}", BeaconNode._header),
    _Route("GET", "/eth/v2/beacon/blocks/{block}", BeaconNode._block),
    _Route("GET", "/eth/v1/beacon/blocks/{block}/root", BeaconNode._block_root),
    _Route("GET", "/eth/v1/beacon/rewards/blocks/{block}", BeaconNode._block_rewards),
    _Route("GET", "/eth/v1/beacon/blobs/{block}", BeaconNode._blobs),
    _Route("GET", "/eth/v1/beacon/blob_sidecars/{block}", BeaconNode._blob_sidecars),
    _Route("GET", "/eth/v1/beacon/states/head/finality_checkpoints", BeaconNode._finality),
    _Route("GET", "/eth/v1/beacon/states/{state}/validators/{index}", BeaconNode._validator),
    _Route("GET", "/eth/v2/debug/beacon/states/{state}", BeaconNode._whole_state),
    _Route("GET", "/eth/v1/validator/duties/proposer/{epoch}", BeaconNode._proposer_duties),
    _Route("GET", "/eth/v3/validator/blocks/{slot}", BeaconNode._produce_block),
    _Route("GET", "/eth/v1/validator/attestation_data", BeaconNode._attestation_data),
    _Route("POST", "/eth/v2/beacon/blocks", BeaconNode._publish_block),
    _Route("POST", "/eth/v2/beacon/blinded_blocks", BeaconNode._publish_block),
    _Route("POST", "/eth/v2/beacon/pool/attestations", BeaconNode._publish),
    _Route("POST", "/eth/v1/beacon/pool/sync_committees", BeaconNode._publish),
    _Route("POST", "/eth/v2/validator/aggregate_and_proofs", BeaconNode._publish),
    _Route("POST", "/eth/v1/validator/contribution_and_proofs", BeaconNode._publish),
    _Route("POST", "/eth/v1/validator/prepare_beacon_proposer", BeaconNode._prepare_proposers),
    _Route("POST", "/eth/v1/validator/register_validator", BeaconNode._register_with_builder),
    _Route("POST", "/eth/v1/validator/beacon_committee_subscriptions", BeaconNode._subscribe_to_committees),
    _Route("POST", "/eth/v1/validator/sync_committee_subscriptions", BeaconNode._subscribe_to_sync_committees),
    _Route("POST", "/prysm/validators/performance", lambda _, call: performance(call.request)),
)  # fmt: skip
