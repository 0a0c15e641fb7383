"""Referrals: a lane asks the relay what to do with a request, and gets an instruction. Pure.

The Lua in `config/retries` is the other side. Both directions are a sequence of `NAME:LENGTH:VALUE`, which Lua reads and
writes without a parser. An absent field has its default.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum, auto
from typing import TypeVar

import msgspec
from msgspec import Struct

T = TypeVar("T", bound=Struct)

RECORD_PATH = "/nodegate/record"
"""In the frontend `reads`, with the header `REFERRAL`: responds to a `RecordQuery`."""

NOT_FOUND = "|".join(
    (
        r'"result": ?(null|\[\])',
        r'"status": ?"(VersionNotFound|ObjectNotExists)"',  # of versions of objects
        r'(,|\[)\{"digest": ?"[^"]*"\}',  # of transactions in a list
        r'"data": ?\{[^{}\[\]]*: ?null',  # GraphQL
        "(9{99}){27}",  # IRI, of a transaction
    )
)
"""Matches a result of a method with `history` that means "not found". For errors, the policy's error table decides."""

_BINARY_FIELDS = frozenset({"body", "text", "lookups"})


class Cause(StrEnum):
    """Why a lane refers a request."""

    UNDECIDED = auto()  # before an attempt: no node is known to suit the request
    OWN_NODE = auto()  # before an attempt: it is unknown which third party's node is the client's
    FAULT = auto()  # the node has failed; `Referral.fault` says how
    LOOKUP = auto()  # another node may have what this one has not found
    HISTORY = auto()  # the node may have pruned the item
    RANGE = auto()  # the node may lack the last block of a range, or some of its logs
    OLDER = auto()  # the response may be older than the client's floor
    TRANSACTION = auto()  # the node's error for a resent transaction may mean that it has it


class Action(StrEnum):
    """What a lane is to do."""

    PROCEED = auto()  # send the request, or accept the response
    RECHECK = auto()  # check the response again, because the record has changed
    DEFER = auto()  # refer it again once HAProxy's inspection is over, which cannot wait so long
    RETRY = auto()  # discard the response, and have HAProxy send the request to `Instruction.server_id`
    REPEAT = auto()  # leave the next attempt to the request's executor, if it has one
    RESPOND = auto()  # replace the response
    CONFIRM = auto()  # the node has the transaction
    EXHAUSTED = auto()  # tell the executor that no attempt is left


class RecordText(Struct, frozen=True, kw_only=True):
    """The record of a pool's nodes and of one client, as the guard and `record.lua` write it."""

    floor: str = ""
    """`writeState` in `guard/routing/monotonic.zig`; empty if the request has no ticket."""
    by_block: str = ""
    """`luaNodesByBlock` in `guard/routing/block_routing.zig`."""
    is_plausible: bool = False
    servers: str = ""
    """A line `ID SERVER FLAGS` for each node that the other fields or the query name. See `Flag`."""
    stamp: str = ""
    """The time of this record."""
    lane_size: int = 0
    home_id: int = 0
    has_third_parties: bool = False
    seen: int = 0
    """The newest block that the client is known to have seen, if the request reads logs."""
    has_late_nodes: bool = False
    has_checked_logs: bool = False
    learned: int | None = None
    """The height in `RecordQuery.text`."""
    listing: str | None = None
    """The servers for `RecordQuery.listing`, separated by spaces. Such a record has no other field."""
    tagged_height: int = 0
    tagged_digest: int = 0
    """The latest block that the client has received for `RecordQuery.tagged`."""


class Flag(StrEnum):
    """What holds for a server. The last five are given only if the record was asked for the lane's members."""

    UP = "u"  # in the request's lane
    TRUSTED = "t"
    HAS_BLOCK = "k"
    BALANCED = "b"  # load balancing may choose it in the request's lane
    IN_POOL = "m"  # it takes requests in the pool's main lane
    BACKUP = "s"  # there, it is on standby
    LEAST_PRUNED = "p"
    IN_HISTORY = "h"  # it takes requests in the lane of the least-pruned nodes


class Referral(RecordText, frozen=True, kw_only=True):
    """A request, its response if it has one, and the record. `Var` describes the fields that are named like its members."""

    cause: Cause
    pool: str
    backend: str
    decision: str

    # The lane.
    retries: int
    is_sticky: bool = False
    is_paid: bool = False
    """Some of the pool's calls have a price."""
    max_reply_bytes: int
    """Of a response that replaces the present one."""

    # The request.
    verb: str = "POST"
    target: str = ""
    headers: str = ""
    body: bytes | None = None
    """Absent if it is too large to keep. Before an attempt, it may be only the beginning."""
    client: str = ""
    peer: str = ""
    request_id: str = ""
    connection: str = ""
    affinity: str = ""
    """What load balancing hashes, if the client sticks to one node."""
    ticket: str = ""
    lookups: bytes = b""
    transaction: str = ""
    logs_method: str = ""
    """Only if the nodes' log indexes have to be checked for this request."""
    heights: str = ""
    required: bool = False
    history_lane: str = ""
    has_executor: bool = False
    may_hide_gap: bool = False
    is_just_sent: bool = False
    """All that it looks up was sent through this gateway lately. Set only if some nodes have more history than others."""
    referred: bool = False

    # Its attempts so far.
    tried: str = ""
    ahead: str = ""
    pinned: str = ""
    serving: str = ""
    own_node: str = ""
    steered_to: str = ""
    indexed: str = ""
    unindexed: str = ""
    doubtful: bool = False
    resent: str = ""
    waited: int = 0

    # The response.
    server: str = ""
    status: int = 0
    text: bytes = b""
    """The beginning of its body, which may be compressed."""
    is_whole: bool = False
    is_repeatable: bool = False
    can_retry: bool = False
    """HAProxy still has the request, and a retry to spare."""
    is_hurried: bool = False
    """HAProxy's inspection ends two seconds after the attempt has begun."""
    is_rechecked: bool = False
    fault: str = ""
    alternatives: str = ""
    """The ids of the nodes that may have what the response lacks, best first."""
    grades: str = ""
    """A `Grade` of `guard/failover/sightings.zig` for each lookup."""
    is_usable: bool = False
    """Another response may replace this one only if it is better."""
    may_be_old: bool = False
    """Something is missing that no client has sent through this gateway lately."""
    lacks_old_item: bool = False
    """The same, for a lookup that has left the lane of the least-pruned nodes."""
    needs_heads: bool = False
    """The method has `compare_heads`, and the pool's nodes may be asked for them."""

    # From the policy.
    form: str = ""
    head_field: str = ""
    head_requests: str = ""
    block_field: str = ""
    block_call: str = ""
    transaction_lookup: str = ""


class RecordQuery(Struct, frozen=True, kw_only=True):
    """Asks for the record as of now, and may report something first."""

    pool: str
    backend: str
    decision: str
    ticket: str = ""
    block: int | None = None
    """In place of the block that the request requires."""
    named: str = ""
    """The servers that must be in the record, even of a large pool."""
    logs_method: str = ""
    release: bool = False
    """Give the floor up by one step: see `Floor.release` in `guard/chain/floors.zig`."""
    unreachable: str = ""
    """A server that has not responded."""
    learn: str = ""
    """`ID|SERVER|STAMP|EVIDENCE|FIELD` for the `text` that a node has returned for a block."""
    text: bytes = b""
    listing: str = ""
    """Asks only for the servers of the decision's lane, best first: `all`, or `balanced` for backups only if there is no other."""
    seed: int = 0
    """Orders the equal servers of a listing."""
    tagged: str = ""
    """`TAG CLIENT`, if the client is about to get `block` for that tag. The record then has nothing else, and keeps a
    higher block unless `release` is set."""
    digest: int = 0
    """Stands for that block's hash."""


class Instruction(Struct, frozen=True, kw_only=True):
    """The fields up to `unindexed` replace the request's variables; "-" removes one."""

    action: Action = Action.PROCEED
    ticket: str = ""
    """Here, "-" only waives the client's floor. The response must still raise it."""
    tried: str = ""
    ahead: str = ""
    own_node: str = ""
    steered_to: str = ""
    indexed: str = ""
    unindexed: str = ""
    waited: int = 0
    """Milliseconds for which the request has waited for nodes by now, in all its referrals."""
    log_check: str = ""
    """`late` or `complete`, if the nodes' log indexes were checked."""
    refusal: str = ""
    """The message of the error that the client gets, unless a further attempt follows."""
    server_id: int = 0
    is_blameless: bool = False
    """The retry does not count as an error of the node."""
    advice: str = ""
    """For the executor: see `contract.attempts`."""
    status: int = 0
    headers: str = ""
    text: bytes = b""
    responder: str = ""
    resent_to: str = ""


def encode(message: Struct) -> bytes:
    """Fields that are empty, false or 0 are left out, because Lua takes any value for true."""
    parts = []
    for name, value in msgspec.structs.asdict(message).items():
        if value:
            data = value if isinstance(value, bytes) else str(value).encode(errors="surrogateescape")
            parts.append(b"%b:%d:%b" % (name.encode(), len(data), data))
    return b"".join(parts)


def decode(data: bytes, kind: type[T]) -> T:
    """Raises ValueError."""
    try:
        return msgspec.convert(_fields(data), kind, strict=False)
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from error


def _fields(data: bytes) -> Mapping[str, str | bytes]:
    fields: dict[str, str | bytes] = {}
    start = 0
    while start < len(data):
        first = data.index(b":", start)
        second = data.index(b":", first + 1)
        name = data[start:first].decode()
        start = second + 1 + int(data[first + 1 : second])
        if not second < start <= len(data):
            raise ValueError(f"the field {name} has a wrong length")
        value = data[second + 1 : start]
        fields[name] = value if name in _BINARY_FIELDS else value.decode(errors="surrogateescape")
    return fields
