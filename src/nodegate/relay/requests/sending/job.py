"""A request that the relay sends to HAProxy, and the headers that carry its state there and back."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property

from msgspec import Struct

from nodegate.common.errors import Malformed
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
    """How much of the response must have arrived before it is judged."""
    reuse: bool = False
    """Whether the first attempt may use an idle connection to HAProxy, which may just be closing."""
    waited_ms: int = 0
    """How long the client's request has already waited for nodes to catch up."""
    is_part: bool = False
    """Whether this job repeats some calls of another job's batch."""

    @cached_property
    def call(self) -> Call:
        """The body as a single JSON-RPC call, parsed at its first use. Any other body has no method or arguments."""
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
    """Decode the header with the guard's decision. Return None if it is empty, or in an earlier release's format."""
    with suppress(ValueError):
        return Decision.parse(base64.b64decode(header).decode())
    return None


def waited_in(header: str) -> int:
    """Parse the header `WAITED`: the milliseconds that a request has waited for nodes to catch up.

    Return 0 if it is absent, as with an HAProxy of an earlier release."""
    with suppress(ValueError):
        return max(0, int(header))
    return 0


def tried_header(attempts: Sequence[Attempt], advice: Advice) -> dict[str, str]:
    """Build the header that tells HAProxy which nodes have failed a request, and how to choose the next one. It is
    omitted if no attempt has failed.

    The lane and the height in `advice` are left out, because they are already in the request's decision and body."""
    rest = Advice(advice.server, head_hash=advice.head_hash, need=advice.need)
    return {TRIED: format_attempts(attempts) + format_advice(rest)} if attempts else {}
