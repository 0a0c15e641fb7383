"""Error codes and responses with which the gateway refuses requests."""

from __future__ import annotations

from typing import NamedTuple

INVALID_REQUEST = -32600
NO_SUCH_METHOD = -32601
INVALID_PARAMS = -32602
INTERNAL_ERROR = -32603

PARSE_ERROR, SERVER_ERROR, LIMIT_EXCEEDED = -32700, -32000, -32005
"""Error codes of JSON-RPC 2.0 and EIP-1474."""


class GatewayResponse(NamedTuple):
    """A response that the gateway generates itself; `retry_after` is in seconds, 0 for none."""

    status: int
    text: str
    retry_after: int = 0

    @property
    def line(self) -> str:
        """The response as `STATUS|RETRY_AFTER|TEXT`, the format in which an HAProxy map stores it."""
        return f"{self.status}|{self.retry_after}|{self.text}"
