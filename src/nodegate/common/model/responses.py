"""What the responses of a kind's API look like. A third party may return nothing else."""

from __future__ import annotations

import re
from dataclasses import dataclass

ERROR_STATUSES = (400, 401, 403, 404, 405, 406, 409, 410, 413, 414, 415, 422, 429, 431, 500, 501, 502, 503)
"""Every API may return these. They make no client repeat its request elsewhere, or send credentials."""

ERROR_TYPES = ("application/json", "text/plain")
"""Every API may report an error in these: HTTP libraries do, before the API sees the request."""

NO_SNIFFING = (b"x-content-type-options", b"nosniff")
"""The gateway adds this header to every response of a third party, so that browsers do not guess its type."""

_JSON_START = re.compile(rb'\s*(\{\s*["}]|\[\s*[{\["\]])')


@dataclass(frozen=True, slots=True, kw_only=True)
class Responses:
    """The defaults suit an API that returns JSON. Names are in lower case."""

    statuses: tuple[int, ...] = (200, 204)
    """Those of a success."""
    content_types: tuple[str, ...] = ("application/json",)
    headers: tuple[str, ...] = ()
    """The API's own. A name that ends in `*` is a prefix."""
    unready: tuple[str, ...] = ()
    """Error messages with status 400, in their exact case. They say that the node is not synchronised enough for the
    call, which has had no effect. So another node gets it, even if it is not idempotent."""

    def has_success(self, status: int, content_type: str, body: bytes) -> bool:
        """Whether the API has such a successful response. JSON may have any content type, as in `screening.lua`."""
        is_json = "application/json" in self.content_types and _JSON_START.match(body) is not None
        return status in self.statuses and (is_json or content_type.lower() in self.content_types)
