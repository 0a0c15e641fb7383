"""A request that the relay sends to HAProxy, and the internal headers that go with it: the guard's decision, the nodes
that have failed it, and the time that it has waited."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property

from msgspec import Struct

from nodegate.errors import Malformed
from nodegate.haproxy.contract.attempts import Advice, Attempt, format_advice, format_attempts
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import DECISION, TRIED
from nodegate.relay.http.messages import Fields
from nodegate.relay.jsonrpc import Call, parse_call
from nodegate.relay.requests.messages.bodies import Read

NO_ADVICE = Advice()


class Job(Struct, frozen=True, kw_only=True, dict=True):
    """One HTTP request that the relay sends to a node through HAProxy, on behalf of a client."""

    method: str = "POST"
    target: str
    fields: Fields
    body: bytes
    decision: Decision | None = None
    """The guard's decision on the body. Without one, HAProxy validates the request itself."""
    read: Read = Read.FIRST_CHUNK
    """How much of the response the relay waits for at least, before it decides whether to retry."""
    reuse: bool = False
    """Whether the first attempt may reuse an idle connection to HAProxy. HAProxy may close that at the same moment, so
    set this only for requests that are safe to repeat."""
    waited_ms: int = 0
    """Milliseconds that the client's request has already waited for lagging nodes to catch up."""
    is_part: bool = False
    """Whether this request is a retry of some failed calls from a larger batch."""

    @cached_property
    def call(self) -> Call:
        """The body, parsed as a single JSON-RPC call. For a batch or invalid JSON, a placeholder with an empty
        method."""
        try:
            return parse_call(self.body)
        except Malformed:
            return Call(self.body, "null", "", None)


def decision_header(decision: Decision | None) -> dict[str, str]:
    """Encode the guard's decision as a header, which saves HAProxy from validating the request again."""
    if decision is None:
        return {}
    return {DECISION: base64.b64encode(decision.serialize().encode()).decode()}


def decision_in(header: str) -> Decision | None:
    """Decode the header with the guard's decision. Return None if it is empty or invalid."""
    with suppress(ValueError):
        return Decision.parse(base64.b64decode(header).decode())
    return None


def waited_in(header: str) -> int:
    """Parse the header with the milliseconds that a request has waited for lagging nodes to catch up. Return 0 if it is
    empty or invalid."""
    with suppress(ValueError):
        return max(0, int(header))
    return 0


def tried_header(attempts: Sequence[Attempt], advice: Advice) -> dict[str, str]:
    """Build the header for a retry, which lists for HAProxy the nodes that have failed the request. It also has hints
    for choosing the next node, such as the old data that it must keep. Return no header if no attempt has failed."""
    rest = Advice(advice.server, head_hash=advice.head_hash, need=advice.need)
    return {TRIED: format_attempts(attempts) + format_advice(rest)} if attempts else {}
