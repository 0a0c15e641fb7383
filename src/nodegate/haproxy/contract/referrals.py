"""The routing messages: in a *referral*, HAProxy asks the relay what to do with a request, and gets an *instruction*.
Pure.

The Lua in `config/retries` is the other side. Both directions are a sequence of `NAME:LENGTH:VALUE`, which Lua reads
and writes without a parser. An absent field has its default."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum, auto
from typing import TypeVar

import msgspec
from msgspec import Struct

T = TypeVar("T", bound=Struct)

RECORD_PATH = "/nodegate/record"
"""The URL path at which HAProxy's frontend `reads` gives the relay the current state of a pool's nodes. The request
needs the header `REFERRAL`."""

NOT_FOUND = "|".join(
    (
        r'"result": ?(null|\[\])',
        r'"status": ?"(VersionNotFound|ObjectNotExists)"',  # a missing object version
        r'(,|\[)\{"digest": ?"[^"]*"\}',  # a listed transaction that has only its digest
        r'"data": ?\{[^{}\[\]]*: ?null',  # a null field in a GraphQL result
        "(9{99}){27}",  # IRI returns only nines for an unknown transaction
    )
)
"""A regular expression for results that mean "not found", in methods that read prunable history. Error responses are
classified by the policy instead."""

_BINARY_FIELDS = frozenset({"body", "text", "lookups"})


class Cause(StrEnum):
    """Why HAProxy asks the relay for a routing decision."""

    UNDECIDED = auto()
    """Before an attempt: no node is known to suit the request, or the relay has stated a `Preference`."""
    OWN_NODE = auto()
    """Before an attempt, in a pool with third parties: HAProxy needs to know which node load balancing would choose for
    the client."""
    FAULT = auto()
    """The node has returned an error that another node may not return. `Referral.fault` has the error's class."""
    DECLINED = auto()
    """A trusted node has returned an error for a diverted request (`Var.DIVERTED`), perhaps because it is overloaded."""
    LOOKUP = auto()
    """The responding node has not found an item that another node may have."""
    HISTORY = auto()
    """The responding node may have pruned the requested data."""
    RANGE = auto()
    """The node may lack the last block of a range, or some of its logs."""
    OLDER = auto()
    """The response may be older than a block that the client has seen."""
    TRANSACTION = auto()
    """The node has returned an error for a resent transaction, perhaps because it already has the transaction."""
    UNREACHED = auto()
    """HAProxy's internal rewriting frontend could not connect to the node, and HAProxy has no copy of the request to
    retry with."""


class Action(StrEnum):
    """What the relay instructs HAProxy to do with a request or response."""

    PROCEED = auto()
    """Send the request, or accept the response."""
    RECHECK = auto()
    """Check the response again, because the guard has learned new heights meanwhile."""
    DEFER = auto()
    """Ask the relay again in the `http-response` phase, because HAProxy's `tcp-response` inspection cannot wait long
    enough."""
    RETRY = auto()
    """Discard the response, and have HAProxy send the request to `Instruction.server_id`."""
    REPEAT = auto()
    """Reject the response without a retry by HAProxy. If the request came through the relay, the relay may then send it
    again."""
    RESPOND = auto()
    """Replace the node's response with the one in the instruction."""
    CONFIRM = auto()
    """Replace the node's error with a success, because the node has the resent transaction."""
    EXHAUSTED = auto()
    """Give up on a retry that the relay has sent, because no node or attempt is left. HAProxy notifies the relay
    instead of sending the request to a node."""


class RecordText(Struct, frozen=True, kw_only=True):
    """The guard's snapshot of a pool's nodes and of one client (the *record*), unparsed, as `record.lua` writes it."""

    floor: str = ""
    """The guard's monotonic-read state: the client's floor, and a line per node that says whether it has that block
    (`writeState` in `guard/routing/monotonic.zig`). Empty if monotonic reads do not apply."""
    by_block: str = ""
    """Which nodes have the block that the request requires, as a line `ID PREFERRED HAS_BLOCK SERVER` per node. A node
    is preferred unless it is a backup or deprioritised. See `luaNodesByBlock` in `guard/routing/block_routing.zig`."""
    is_plausible: bool = False
    """True if the required block is close enough to the head to be worth waiting for."""
    servers: str = ""
    """A line `ID SERVER FLAGS` for each node in this snapshot. For example, `3 a ut` says that server `a` is up and
    trusted (see `Flag`)."""
    stamp: str = ""
    """The guard's clock when it described the nodes. The relay sends it back with the result of its next probe, so that
    the guard knows the earliest time at which the node can have responded."""
    lane_size: int = 0
    home_id: int = 0
    has_third_parties: bool = False
    is_floor_unconfirmed: bool = False
    """True if the pool has third parties, and the client's floor may not exist."""
    seen: int = 0
    """The client's floor, if the request reads logs."""
    has_late_nodes: bool = False
    """True if a trusted node of the pool was seen to have a block before it had indexed all of the block's logs."""
    learned: int | None = None
    """The block height that the guard has read from a node's response to a probe, if the relay's query included such a
    response."""
    listing: str = ""
    """The names of the servers in the request's lane, separated by spaces, if the relay has asked only for these. No
    other field is then set."""
    trusted: str | None = None
    """A line `SERVER FLAGS MAXCONN` for each trusted node of the request's lane, up to a limit, if the relay has asked
    only for these. The node that has last served the client comes first."""
    tagged_height: int = 0
    """The height of the newest block that the client has received for a block tag such as `finalized`, if the relay has
    asked about that tag."""
    tagged_digest: int = 0
    """A digest of the hash of the newest block that the client has received for a block tag such as `finalized`."""


class Flag(StrEnum):
    """A property of a server, as a letter in HAProxy's description of the nodes for the relay. The flags for lane
    membership are sent only if the relay may have to choose a node for a retry."""

    UP = "u"
    """The server is up in the request's lane."""
    TRUSTED = "t"
    IN_DOUBT = "d"
    """The server is trusted, but has recently failed or delayed `prefer_trusted` calls of the request's class."""
    LOST_PREFERENCE = "l"
    """The server is in doubt and gets no such calls, or it is on trial and busy with one."""
    HAS_ROOM = "r"
    """The server is trusted, and has a free slot. Set only in `RecordText.trusted`."""
    HAS_BLOCK = "k"
    BALANCED = "b"
    """Load balancing may choose the server in the request's lane."""
    IN_POOL = "m"
    """The server takes requests in the pool's default lane, `read`."""
    BACKUP = "s"
    """The server is a backup in the pool's default lane, `read`."""
    LEAST_PRUNED = "p"
    IN_HISTORY = "h"
    """The server takes requests in the lane of the least-pruned nodes."""


class Referral(RecordText, frozen=True, kw_only=True):
    """HAProxy's request for a routing decision: a client's request, the node's response if there is one, and the
    guard's snapshot of the nodes. Fields that copy an HAProxy variable are documented in `Var`."""

    cause: Cause
    pool: str
    backend: str
    decision: str

    # The settings of the request's lane.
    retries: int
    is_sticky: bool = False
    is_paid: bool = False
    """True if calls to some of the pool's nodes cost money or quota."""
    max_reply_bytes: int
    """Maximum size of a body that the relay may return in place of the node's response."""

    # The client's request.
    verb: str = "POST"
    target: str = ""
    headers: str = ""
    body: bytes | None = None
    """The request's body; None if it is not needed, or too large for HAProxy to keep. If the request has not been sent
    to a node yet, a large body is truncated to what HAProxy has buffered."""
    client: str = ""
    peer: str = ""
    request_id: str = ""
    connection: str = ""
    affinity: str = ""
    """The client's sticky session key, which HAProxy hashes to choose its node; empty without a sticky session."""
    ticket: str = ""
    """The guard's state for monotonic reads (`Var.FLOOR`): chiefly the newest block that the client had seen when the
    attempt began."""
    lookups: bytes = b""
    transaction: str = ""
    logs_method: str = ""
    """The name of the method for logs, such as `eth_getLogs`. It is set only if the relay has to check that the node
    has indexed the requested logs."""
    heights: str = ""
    required: bool = False
    history_lane: str = ""
    has_executor: bool = False
    may_hide_gap: bool = False
    is_just_sent: bool = False
    """True if all transactions that the request looks up were recently submitted through this gateway, so that no node
    can have pruned them. Set only if some nodes have more history than others."""
    awaited: str = ""
    """A digit for each item that the request looks up: 1 if it was submitted through this gateway a moment ago."""
    referred: bool = False

    # The request's attempts and routing state so far.
    tried: str = ""
    ahead: str = ""
    """The server chosen for the next attempt so far, or `?` if no node is known to have the required block."""
    pinned: str = ""
    serving: str = ""
    own_node: str = ""
    steered_to: str = ""
    indexed: str = ""
    unindexed: str = ""
    doubtful: bool = False
    resent: str = ""
    waited: int = 0
    diverted: str = ""
    preference: str = ""

    # The node's response, if an attempt has been made.
    server: str = ""
    status: int = 0
    grpc_status: str = ""
    text: bytes = b""
    """The beginning of the response's body, which may be compressed."""
    is_whole: bool = False
    length: int | None = None
    """The response's `Content-Length`, if it may be a list of blobs."""
    is_repeatable: bool = False
    can_retry: bool = False
    """True if HAProxy can retry by itself: it still has the request, and a retry to spare."""
    is_hurried: bool = False
    """True if the relay must decide quickly, because HAProxy stops inspecting the response two seconds after the
    attempt began."""
    is_rechecked: bool = False
    fault: str = ""
    alternatives: str = ""
    """The server ids of the nodes that may have an item, such as a transaction, that the responding node has not found.
    They are separated by spaces, the most promising first."""
    grades: str = ""
    """How complete the response is, as one digit for each requested item, such as a transaction: from 0 (not found) to
    3 (complete). See `Grade` in `guard/failover/sightings.zig`."""
    is_usable: bool = False
    """True if the response is acceptable though incomplete, such as a pending transaction. The relay replaces it only
    with a more complete one, such as the same transaction in a block."""
    may_be_old: bool = False
    """True if the node has not found a requested item, such as a transaction, and may have pruned it. Every item counts
    as possibly that old, unless a client has recently submitted it through this gateway."""
    lacks_old_item: bool = False
    """True if the node has not found an item by its hash, and the "not found" is final only if it comes from a
    least-pruned node. HAProxy lets pruned nodes try such lookups first, because most items are recent."""
    needs_heads: bool = False
    """True if the relay should ask the nodes for their heads, and retry a "not found" at the highest (`compare_heads`
    in the policy)."""

    # How to query the pool's nodes, according to the policy.
    form: str = ""
    """The request format of the pool's policy: `jsonrpc`, `command` (IRI) or `rest`."""
    head_field: str = ""
    """The response field that holds a node's head height, or `@NAME` for a header; empty if the policy defines none."""
    head_requests: str = ""
    """The space-separated methods or paths that ask a node for its head, in the order in which to try them."""
    block_field: str = ""
    """The field that holds the height in a node's response to a call for a block."""
    block_call: str = ""
    """The body of the JSON-RPC call for a block, with `{height:hex}` in place of its height; empty if there is none."""
    transaction_lookup: str = ""
    """The method that finds the request's transaction by its hash, such as `eth_getTransactionByHash`."""


class RecordQuery(Struct, frozen=True, kw_only=True):
    """The relay's request for a new snapshot of the nodes. It may include a node's response to a probe, from which the
    guard updates that node's height before it takes the snapshot."""

    pool: str
    backend: str
    decision: str
    ticket: str = ""
    block: int | None = None
    """The height to check the nodes for, instead of the block that the request requires."""
    named: str = ""
    """The servers that the snapshot must include even in a large pool, separated by spaces."""
    logs_method: str = ""
    release: bool = False
    """Asks the guard to relax monotonic reads by one step, because no node has the client's floor. The guard first
    ignores that block's hash, then accepts the highest available block, then any (`Floor.release` in
    `guard/chain/floors.zig`)."""
    unreachable: str = ""
    """The name of a server that has not responded to the relay's probe."""
    learn: str = ""
    """Asks the guard to learn a node's height from the probe response in `text`. The format is
    `ID|SERVER|STAMP|EVIDENCE|FIELD`: the server's id and name, the guard's clock before the probe, `head` or `present`
    for a probe of the head or of a given block, and the response field with the height."""
    text: bytes = b""
    listing: str = ""
    """If set, HAProxy returns only the names of the servers in the request's lane, trusted primaries first. `all`
    includes the backups. `balanced` includes them only if no primary is up."""
    trusted: bool = False
    """Asks only for `RecordText.trusted`."""
    counts: str = ""
    """Outcomes of `prefer_trusted` calls to count for the daemon, each as a line `SERVER OUTCOME SUBJECT`
    (`runtime/outcomes.py`)."""
    seed: int = 0
    """The offset by which HAProxy rotates equally ranked servers when it lists a lane's servers, which spreads the load
    over them."""
    tagged: str = ""
    """Reports that a client is about to receive a block for a tag such as `finalized`, in the form `TAG CLIENT`. The
    field `block` has the height.

    The guard returns the highest block that this client has received for the tag, so that the relay can keep the tag
    from going backwards. If `release` is set, the guard remembers the reported block even if it is lower."""
    digest: int = 0
    """A digest of the hash of the block that a client is about to receive for a tag such as `finalized`."""


class Instruction(Struct, frozen=True, kw_only=True):
    """The relay's routing decision, for HAProxy to carry out. Fields with routing state, such as the next server,
    overwrite the request's HAProxy variables. An empty value leaves a variable unchanged, and "-" removes it."""

    action: Action = Action.PROCEED
    ticket: str = ""
    """The request's new state for monotonic reads (`Var.FLOOR`), against which the guard checks the next response. The
    value "-" makes the guard accept that response even if it is older than what the client has seen. The guard still
    records the response's block as seen."""
    tried: str = ""
    ahead: str = ""
    """The server for the next attempt."""
    own_node: str = ""
    steered_to: str = ""
    indexed: str = ""
    unindexed: str = ""
    waited: int = 0
    """Total milliseconds for which the request has waited for lagging nodes so far."""
    has_late_node: bool = False
    """True if the relay has found a trusted node that had a block, but not all of its logs."""
    refusal: str = ""
    """The message of the error that the client gets, unless a further attempt follows."""
    server_id: int = 0
    is_blameless: bool = False
    """True if the retry must not count as an error of the node whose response is discarded."""
    advice: str = ""
    """Hints for the relay's next attempt at the request, in the format of `contract.attempts`."""
    status: int = 0
    headers: str = ""
    text: bytes = b""
    responder: str = ""
    resent_to: str = ""


def encode(message: Struct) -> bytes:
    """Serialise a message as a sequence of `NAME:LENGTH:VALUE`. Fields that are empty, false or 0 are left out, because
    Lua takes any value for true."""
    parts = []
    for name, value in msgspec.structs.asdict(message).items():
        if value:
            data = value if isinstance(value, bytes) else str(value).encode(errors="surrogateescape")
            parts.append(b"%b:%d:%b" % (name.encode(), len(data), data))
    return b"".join(parts)


def decode(data: bytes, kind: type[T]) -> T:
    """Parse a sequence of `NAME:LENGTH:VALUE` into a message of type `kind`. Raises ValueError."""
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
