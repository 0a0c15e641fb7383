"""Builds the probes that ask a node for a block or its head, as its pool's policy defines them. Pure."""

from __future__ import annotations

from nodegate.haproxy.contract.referrals import Referral
from nodegate.kinds.protobuf import GRPC_HEADERS, framed
from nodegate.relay.jsonrpc import encode_call, to_bytes
from nodegate.relay.known_calls import COMMAND_HEADERS
from nodegate.relay.routing.ports import NodeRequest, Response

_HEADER_PREFIX = "@"
"""The prefix that marks a block height as coming from a response header: `@NAME` is the header NAME, whereas a plain
name is a JSON field. It must match `guard/chain/shown_block.zig`."""


def form_headers(referral: Referral) -> tuple[tuple[str, str], ...]:
    """The headers that the pool's nodes need in any call."""
    version = COMMAND_HEADERS if referral.form == "command" else ()
    return (("content-type", "application/json"), ("accept", "application/json"), *version)


def block_requests(referral: Referral, height: int | None) -> tuple[list[NodeRequest], str, str]:
    """Build the requests that ask a node for the block at `height`, or for its head if that is None.

    Return the requests to try in turn, the response field with the height, and what a response proves: "head" for the
    node's head, or "present" for a block that it has. A policy with its own probes (in its section `monotonic`) can ask
    only for the head, so `height` is then ignored."""
    if referral.head_field:
        requests = [_head_request(referral, name) for name in referral.head_requests.split()]
        return requests, referral.head_field, "head"
    if not referral.block_call:
        return [], "", ""
    body = referral.block_call.replace("{height:hex}", "latest" if height is None else hex(height))
    request = NodeRequest(body=body.encode(), headers=form_headers(referral))
    return [request], referral.block_field, "head" if height is None else "present"


def evidence_in(response: Response, field: str) -> bytes:
    """Return the part of a response from which the guard reads the height `field`: the body, or one header line."""
    if not field.startswith(_HEADER_PREFIX):
        return response.body or b""
    header = field.removeprefix(_HEADER_PREFIX)
    return f"{header}: {response.headers.get(header, '')}\r\n".encode(errors="replace")


def _head_request(referral: Referral, name: str) -> NodeRequest:
    headers = form_headers(referral)
    if referral.head_field.startswith(_HEADER_PREFIX):
        return NodeRequest(name, framed(b""), tuple(GRPC_HEADERS.items()))
    if referral.form == "jsonrpc":
        return NodeRequest(body=encode_call(name, []), headers=headers)
    if referral.form == "command":
        return NodeRequest(body=to_bytes({"command": name}), headers=headers)
    return NodeRequest(name, headers=headers)
