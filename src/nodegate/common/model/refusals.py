"""Error codes and responses with which the gateway refuses requests."""

from __future__ import annotations

from typing import NamedTuple

INVALID_REQUEST, NO_SUCH_METHOD, INVALID_PARAMS, INTERNAL_ERROR = -32600, -32601, -32602, -32603

PARSE_ERROR, SERVER_ERROR, LIMIT_EXCEEDED = -32700, -32000, -32005
"""Codes of JSON-RPC 2.0 and EIP-1474."""


class GatewayAnswer(NamedTuple):
    """`status`, a sentence, and for those who should come back the seconds after which."""

    status: int
    text: str
    retry_after: int = 0

    @property
    def line(self) -> str:
        """The answer in the map of texts, by its rule."""
        return f"{self.status}|{self.retry_after}|{self.text}"
