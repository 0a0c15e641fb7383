"""Runs the guard in the relay, with the policies and the heights that HAProxy has."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from nodegate.base.process.offload import offload
from nodegate.haproxy.contract.decision import BatchCall, Decision
from nodegate.haproxy.contract.headers import CLIENT, DECISION
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.guard.library import Guard, refresh_keys
from nodegate.relay.http.messages import encode
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import parsed_size
from nodegate.relay.requests.results.pools import Pools
from nodegate.relay.requests.sending.job import decision_in
from nodegate.relay.requests.sending.sender import Sender, client_headers, heights_of, policy_of

_OWN_FORWARDING_HEADERS = re.compile(r"forwarded$|x-forwarded-|x-real-ip$", re.IGNORECASE)
"""Matches the forwarding headers, such as `X-Forwarded-For`, that the relay removes before it validates a request.

HAProxy has added them, but the guard would take them as a sign that the client is a proxy."""


def attached_decision(request: Request) -> Decision | None:
    """Return the guard's decision on a client's request, if HAProxy has passed it on in a header."""
    attached = request.headers.get(DECISION)
    return decision_in(attached) if attached else None


class Validator:
    """Validates requests against their pool's policy, as HAProxy would. Errors in loading a policy propagate."""

    def __init__(self, paths: Paths) -> None:
        self.guards = Pools(paths)
        self._api_keys = paths.api_keys

    async def validate(self, request: Request, body: bytes) -> Decision:
        """Return the guard's decision on the client's request as if it had this body, which may be a part of its
        batch."""
        guard, arguments = self._guard_for(request)
        target = encode(request.raw_path)
        return await offload(len(body), guard.validate, request.method, target, body=body, **arguments)

    async def validate_calls(self, sender: Sender, body: bytes) -> tuple[BatchCall, ...]:
        """The calls of a batch, each with its own decision. Raises OverBudget."""
        await sender.reservation.grow(parsed_size(body))
        guard, arguments = self._guard_for(sender.request)
        return await offload(len(body), guard.validate_calls, body=body, **arguments)

    def url_arguments(self, request: Request, method: str) -> Mapping[str, str]:
        """Return the policy's description of a method's arguments, for converting a call in a URL to JSON-RPC."""
        return self.guards.url_arguments(policy_of(request), method)

    def _guard_for(self, request: Request) -> tuple[Guard, dict[str, Any]]:
        """Return the guard with the request's policy, and the keyword arguments that describe the request to it."""
        if "x-api-key" in request.headers:
            refresh_keys(self._api_keys)
        guard = self.guards.for_policy(policy_of(request))
        headers = [
            (name, encode(value))
            for name, value in client_headers(request)
            if not _OWN_FORWARDING_HEADERS.match(name)
        ]
        return guard, {"headers": headers, "heights": heights_of(request), "peer": request.headers[CLIENT]}
