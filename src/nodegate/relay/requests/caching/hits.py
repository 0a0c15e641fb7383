"""Has HAProxy rate limit, charge and log the calls that the relay serves from the persistent cache.

Usually HAProxy has admitted the request before the relay got it, so a response header with the hits is enough.
But HAProxy has not seen the calls in a large body or in a split batch, so the relay sends it a separate request
for their hits."""

from __future__ import annotations

import base64
from contextlib import suppress

from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import CHARGED, HITS, RATED
from nodegate.haproxy.contract.limits import HITS_PER_UNIT
from nodegate.relay.http.server import Request
from nodegate.relay.requests.messages.parsed import admitted
from nodegate.relay.requests.sending.sender import RESPONSE_HEADERS, Sender


async def charge_hits(sender: Sender, decision: Decision, *, is_part: bool) -> dict[str, str] | None:
    """Have HAProxy charge cache hits, and return the headers for their response.

    Return None if HAProxy refuses the calls, for example for a rate limit. The caller then sends them to HAProxy like
    cache misses, so that the client gets HAProxy's usual error.

    - `decision`: the guard's decision on the calls that have hit.
    - `is_part`: the calls belong to a split batch."""
    cost = -(-decision.call.cost // HITS_PER_UNIT)
    attached = {HITS: base64.b64encode(decision.serialize_as_hit(cost).encode()).decode()}
    if not is_part and _is_counted(sender.request, decision):
        return {"content-type": "application/json", **attached}
    with suppress(OSError):
        if await sender.report(admitted(decision, sender.request), attached):
            return dict(RESPONSE_HEADERS)
    return None


def _is_counted(request: Request, decision: Decision) -> bool:
    """Whether HAProxy has already counted the request against its API key's quota and its method's rate limits. Also
    True if neither applies."""
    if decision.key != "-" and not request.headers.get(CHARGED):
        return False
    return not (decision.allowed and decision.allowed.rate_limited) or bool(request.headers.get(RATED))
