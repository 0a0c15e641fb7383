"""Sends a gRPC call with `prefer_trusted`, as `requests/sending/preference.py` describes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus

from msgspec.structs import replace

from nodegate.chains.rebased_grpc.relay.upstream import Pairs, Upstream
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import RULE
from nodegate.relay.billing import Bill
from nodegate.relay.http.messages import decode, encode
from nodegate.relay.members import Members
from nodegate.relay.requests.sending.acceptance import NO_ERROR, verdict_on
from nodegate.relay.requests.sending.preference import PreferredCall, Sent, TrustedNodes

Send = Callable[[Pairs], Awaitable[Upstream]]


async def send_preferred(
    nodes: TrustedNodes, members: Members, decision: Decision, bill: Bill, first: Send, repeat: Send
) -> Upstream:
    """Return the response for the client. `first` makes the attempt that is charged, and `repeat` each further one."""
    attempts = 0

    async def send(headers: Mapping[str, str]) -> Sent[Upstream]:
        nonlocal attempts
        attempts += 1
        pairs = [(encode(name), encode(text)) for name, text in headers.items()]
        upstream = await (first if attempts == 1 else repeat)(pairs)
        verdict = verdict_on(
            HTTPStatus.OK, _headers_of(upstream), b"", NO_ERROR, decode(upstream.status or b"")
        )
        return Sent(upstream, replace(verdict, server=members.servers.get(upstream.node, "")), upstream.close)

    is_repeatable = bool(decision.allowed and decision.allowed.idempotent and members.has_retries)
    upstream = await PreferredCall(nodes, bill.pool, decision, send, is_repeatable=is_repeatable).run()
    # The first attempt's charge is void if that attempt has failed, and unknown if it was cancelled.
    if attempts > 1 and RULE not in _headers_of(upstream):
        bill.replace(decision)
    return upstream


def _headers_of(upstream: Upstream) -> dict[str, str]:
    return {decode(name): decode(text) for name, text in upstream.headers}
