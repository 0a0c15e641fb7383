"""What the responses of a kind's API look like. A third party may return nothing else."""

from __future__ import annotations

import re
from dataclasses import dataclass

ERROR_STATUSES = (400, 401, 403, 404, 405, 406, 409, 410, 413, 414, 415, 422, 429, 431, 500, 501, 502, 503)
"""The HTTP error statuses that a third party's node may return, whatever its API. None of them makes a client repeat
its request at another address, or send credentials."""

ERROR_TYPES = ("application/json", "text/plain")
"""The content types in which every API may report an error, because HTTP libraries use them for requests that never
reach the API."""

NO_SNIFFING = (b"x-content-type-options", b"nosniff")
"""The gateway adds this header to every response of a third party, so that browsers do not guess its type."""

_JSON_START = re.compile(rb'\s*(\{\s*["}]|\[\s*[{\["\]])')


@dataclass(frozen=True, slots=True, kw_only=True)
class Responses:
    """The HTTP statuses, content types and headers that an API's responses may have. The defaults suit a JSON API.
    Content types and header names are in lower case."""

    statuses: tuple[int, ...] = (200, 204)
    """The HTTP statuses of successful responses."""
    content_types: tuple[str, ...] = ("application/json",)
    headers: tuple[str, ...] = ()
    """The response headers that are specific to the API. A name that ends in `*` is a prefix."""
    unready: tuple[str, ...] = ()
    """Phrases in errors with status 400 which say that the node's own state is not good enough for a call. Such
    a call has had no effect, so it is retried on another node even if it is not idempotent."""

    def has_success(self, status: int, content_type: str, body: bytes) -> bool:
        """Whether a response has a success status and a content type that the API allows. If the API uses JSON, a body
        that looks like JSON is accepted with any content type. `screening.lua` has the same rule."""
        is_json = "application/json" in self.content_types and _JSON_START.match(body) is not None
        return status in self.statuses and (is_json or content_type.lower() in self.content_types)
