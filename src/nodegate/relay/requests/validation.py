"""Runs the guard in the relay, with the policies and the heights that HAProxy has."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from nodegate.common.offload import offload
from nodegate.haproxy.contract.decision import BatchCall, Decision
from nodegate.haproxy.contract.headers import CLIENT, DECISION, ROUTE
from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.haproxy.guard.library import Guard, refresh_keys
from nodegate.relay.http.messages import encode
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import parsed_size
from nodegate.relay.requests.sender import Sender, client_headers, heights_of

_OWN_FORWARDING_HEADERS = re.compile(r"forwarded$|x-forwarded-|x-real-ip$", re.IGNORECASE)
"""HAProxy has removed the client's, or set these itself for service routes. So they are no sign of a proxy: `Via` is."""


class Guards:
    """The active policies, loaded from `file`: HAProxy's startup map, which the daemon rewrites on each change."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._read_at = 0
        self._entries: dict[str, str] = {}
        self._guards: dict[str, tuple[str, Guard]] = {}
        self._url_arguments: dict[str, dict[str, Mapping[str, str]]] = {}  # by policy and method

    def for_policy(self, policy: str) -> Guard:
        """The guard for the named policy. Raises OSError, InvalidPolicy, and KeyError if there is no such policy."""
        if (modified := self._file.stat().st_mtime_ns) != self._read_at:
            lines = self._file.read_text(encoding="utf-8").splitlines()
            self._entries = {key: text for key, _, text in (line.partition(" ") for line in lines)}
            self._read_at = modified
        pointer = self._entries[policy]
        loaded, guard = self._guards.get(policy, ("", None))
        if guard is None or loaded != pointer:
            version, count = pointer.split(" ")
            parts = [self._entries[f"{policy}/{version}/{number}"] for number in range(int(count))]
            guard = Guard(policy, parts)
            self._guards[policy] = pointer, guard
            methods = (json.loads(part) for part in parts if '"url_arguments"' in part)
            self._url_arguments[policy] = {each["name"]: each["url_arguments"] for each in methods}
        return guard

    def url_arguments(self, policy: str, method: str) -> Mapping[str, str]:
        """The encodings of a method's arguments. Raises as `for_policy`."""
        self.for_policy(policy)
        return self._url_arguments[policy].get(method, {})


class Validator:
    """Its methods raise what `Guards.for_policy` does."""

    def __init__(self, paths: Paths) -> None:
        self._guards = Guards(paths.map_file(GUARD))
        self._api_keys = paths.api_keys

    async def decide(self, request: Request, body: bytes) -> Decision:
        """The decision on a client's request: HAProxy's, if it has attached that."""
        if attached := request.headers.get(DECISION):
            with suppress(ValueError):  # a worker of an earlier release names no route
                return Decision.parse(base64.b64decode(attached).decode())
        return await self.validate(request, body)

    async def validate(self, request: Request, body: bytes) -> Decision:
        """The decision on the client's request with this body."""
        guard, arguments = self._guard_for(request)
        target = encode(request.raw_path)
        return await offload(len(body), guard.validate, request.method, target, body=body, **arguments)

    async def validate_calls(self, sender: Sender, body: bytes) -> tuple[BatchCall, ...]:
        """The calls of a batch, each with its own decision. Raises OverBudget."""
        await sender.reservation.grow(parsed_size(body))
        guard, arguments = self._guard_for(sender.request)
        return await offload(len(body), guard.validate_calls, body=body, **arguments)

    def url_arguments(self, request: Request, method: str) -> Mapping[str, str]:
        """What `url_calls.to_json_rpc` needs to know about the method that `request` calls."""
        return self._guards.url_arguments(_policy_of(request), method)

    def _guard_for(self, request: Request) -> tuple[Guard, dict[str, Any]]:
        """The guard for a request, and its keyword arguments."""
        if "x-api-key" in request.headers:
            refresh_keys(self._api_keys)
        guard = self._guards.for_policy(_policy_of(request))
        headers = [
            (name, encode(value))
            for name, value in client_headers(request)
            if not _OWN_FORWARDING_HEADERS.match(name)
        ]
        return guard, {"headers": headers, "heights": heights_of(request), "peer": request.headers[CLIENT]}


def _policy_of(request: Request) -> str:
    return request.headers[ROUTE].rpartition("/")[2]
