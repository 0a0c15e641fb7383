"""Kind `rebased-grpc`: the gRPC API of IOTA Rebased's full nodes, which speaks HTTP/2 only. `GetServiceInfo`
reports more than the JSON-RPC: it includes the node's oldest checkpoint."""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote

from nodegate.chains.rebased import CHAIN_NAMES, PEERS
from nodegate.chains.rebased_grpc.checkpoints import read_checkpoints
from nodegate.chains.rebased_grpc.requests import EXECUTE, LEDGER, SERVICE_INFO
from nodegate.errors import Malformed
from nodegate.kinds import protobuf
from nodegate.kinds.adapter import Conversation, KindAdapter, ProbeResult
from nodegate.kinds.fields import MAX_STRING_LENGTH, quote
from nodegate.kinds.protobuf import GRPC_HEADERS, GRPC_PREFIX_BYTES
from nodegate.model import Answer, Criteria, Instant, Node, Reading, Responses, Seconds, Traffic
from nodegate.ports import Conventions

# The protobuf field numbers in a `GetServiceInfo` response. `_MASK` has the names by which the request selects them.
_CHAIN = 1
_EPOCH = 3
_HEIGHT = 4
_TIME = 5
_LOWEST = 6
_LOWEST_OBJECTS = 7
_SERVER = 8
_MASK: Final = (
    "chain_id", "epoch", "executed_checkpoint_height", "executed_checkpoint_timestamp", "lowest_available_checkpoint",
    "lowest_available_checkpoint_objects", "server",
)  # fmt: skip

_RESPONSES = Responses(
    statuses=(200,),
    content_types=("application/grpc", "application/grpc+proto"),
    # A response without messages has its status in the headers. The node's own name its chain and its checkpoints.
    headers=(
        "grpc-status", "grpc-message", "grpc-status-details-bin", "grpc-encoding", "grpc-accept-encoding", "x-iota-*",
    ),
)  # fmt: skip


class RebasedGrpc(KindAdapter):
    kind = "rebased-grpc"
    traffic = Traffic(
        responses=_RESPONSES,
        affinity=True,
        http2=True,
        grpc=True,
        lasting=frozenset({f"{LEDGER}/StreamCheckpoints"}),
        historic=frozenset(
            f"{LEDGER}/Get{name}" for name in ("Checkpoint", "Epoch", "Objects", "Transactions")
        ),
        executes=frozenset({EXECUTE}),
        counts_hops=True,
    )
    criteria = Criteria(
        unit="checkpoint",
        max_lag=50,
        max_latency=Seconds(2.0),
        max_head_age=Seconds(60.0),
        chain_names=CHAIN_NAMES,
    )

    conventions = Conventions(
        port=50051,
        headers=GRPC_HEADERS,
        policy=(__name__, "rebased_grpc.toml"),
        guarded=True,
        label="IOTA Rebased (gRPC)",
        peers=PEERS,
    )

    blocks = staticmethod(read_checkpoints)

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        mask = b"".join(protobuf.field(1, name.encode()) for name in _MASK)
        (response,) = yield (protobuf.grpc_request(SERVICE_INFO, protobuf.field(1, mask)),)
        info = protobuf.fields(_message(response))
        epoch = info.get(_EPOCH)
        lowest, objects = (
            each if isinstance(each, int) else None for each in (info.get(_LOWEST), info.get(_LOWEST_OBJECTS))
        )
        app, _, version = _text(info.get(_SERVER)).partition("/")
        reading = Reading(
            height=_number(info.get(_HEIGHT), "executed_checkpoint_height"),
            head_time=Instant(_number(_first(info.get(_TIME)), "executed_checkpoint_timestamp")),
            chain=_identifier(_first(info.get(_CHAIN))),
            pruned=None if lowest is None else max(0, lowest - 1),
            first_block=lowest,
            first_object=None if objects is None else max(objects, lowest or 0),
            epoch=epoch if isinstance(epoch, int) else None,
            app=app or None,
            version=version.partition("-")[0] or None,
        )
        return ProbeResult(reading)


def _message(response: Answer) -> bytes:
    """Extract the message from a response. Raises Malformed with the node's error message."""
    if response.status != 200:
        raise Malformed(f"status {response.status}, body {quote(response.body)}")
    if (code := response.headers.get("grpc-status", "0")) != "0":
        raise Malformed(
            f"gRPC status {quote(code)}: {quote(unquote(response.headers.get('grpc-message', '')))}"
        )
    prefix = response.body[:GRPC_PREFIX_BYTES]
    message = response.body[GRPC_PREFIX_BYTES:]
    if len(prefix) < GRPC_PREFIX_BYTES or prefix[0] or int.from_bytes(prefix[1:]) != len(message):
        raise Malformed(f"one whole gRPC message was expected, the response begins {quote(response.body)}")
    return message


def _first(message: int | bytes | None) -> int | bytes | None:
    """Return field 1 of a nested protobuf message; None if it is absent, or if `message` is not a message."""
    if not isinstance(message, bytes):
        return None
    return protobuf.fields(message).get(1)


def _number(value: int | bytes | None, name: str) -> int:
    if value is None:
        raise Malformed(f"{name} is missing")
    if not isinstance(value, int):
        raise Malformed(f"{name} is not a number")
    return value


def _identifier(digest: int | bytes | None) -> str | None:
    """Return the chain id in the form that the JSON-RPC API uses: the first four bytes of the genesis checkpoint's
    `digest`, in hex."""
    if isinstance(digest, bytes) and len(digest) >= 4:
        return digest[:4].hex()
    return None


def _text(value: int | bytes | None) -> str:
    """A printable string, else ""."""
    if not isinstance(value, bytes):
        return ""
    text = value.decode(errors="replace")
    if len(text) <= MAX_STRING_LENGTH and text.isprintable():
        return text
    return ""
