"""HTTP requests to a node's own API, with errors that tell an operator what to do."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import httpx

from nodegate.common.errors import Malformed, NotFound, Refused, Unavailable

TIMEOUT = 10.0
MAX_RESPONSE_BYTES = 8 * 1024 * 1024
"""The limit for a response's size. A thousand HORNET peers need less than one megabyte, and so do IOTA Rebased's
metrics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """How to connect to a node's API, and which advice to add to error messages when that fails. The defaults suit the
    command line, which connects directly to the node's URL."""

    transport: httpx.AsyncBaseTransport | None = None
    if_unreachable: str = "name its API with --node URL"
    if_refused: str | None = None
    """The advice in the error message if the node denies access. None selects the client class's default advice."""


DIRECT = Access()


class Api:
    """A client for one node; close it after use. Methods raise Unavailable, Refused (with advice) or Malformed."""

    refusal = "see its log"
    """Advice shown when the node refuses access."""

    def __init__(self, url: str, *, headers: Mapping[str, str], timeout: float, access: Access) -> None:
        self.url = url.rstrip("/")
        self._timeout = timeout
        self._access = access
        # Ignore proxy variables: a proxy must not see the token or intercept loopback traffic.
        self._http = httpx.AsyncClient(
            headers=headers, timeout=timeout, trust_env=False, transport=access.transport
        )

    async def close(self) -> None:
        await self._http.aclose()

    async def _body(self, method: str, path: str, document: object = None) -> bytes:
        """Send a request to the node, and return the response's body. Raises Refused if access is denied, NotFound for
        status 404, and Unavailable or Malformed for other failures."""
        status, body = await self._exchange(method, path, document)
        # HORNET returns status 400 if the token is missing.
        if status in {401, 403} or (status == 400 and b"malformed jwt" in body):
            advice = self._access.if_refused or self.refusal
            raise Refused(f"{self.url} refuses ({status}{_error_suffix(body)}): {advice}")
        if status == 404:
            raise NotFound(f"{self.url}{path} is not there (404{_error_suffix(body)})")
        if status >= 500:
            raise Unavailable(f"{self.url} failed ({status}{_error_suffix(body)})")
        if status >= 300:
            raise Malformed(f"{self.url} rejected the request ({status}{_error_suffix(body)})")
        return body

    async def _request(self, method: str, path: str, document: object = None) -> Any:
        """Send a request to the node, and return the response's parsed JSON, or None if its body is empty. Raises
        Refused, NotFound, Unavailable or Malformed."""
        body = await self._body(method, path, document)
        try:
            if not body.strip():
                return None
            return json.loads(body)
        except (ValueError, RecursionError) as error:
            message = "did not respond with JSON; is it the node's API?"
            raise Malformed(f"{self.url} {message}") from error

    async def _exchange(self, method: str, path: str, document: object) -> tuple[int, bytes]:
        try:
            async with self._http.stream(method, self.url + path, json=document) as response:
                body = b""
                async for chunk in response.aiter_bytes():
                    body += chunk
                    if len(body) > MAX_RESPONSE_BYTES:
                        raise Malformed(f"{self.url} returned more than {MAX_RESPONSE_BYTES >> 20} MiB")
                return response.status_code, body
        except httpx.TimeoutException as error:
            raise Unavailable(f"{self.url} did not respond within {self._timeout:g} s") from error
        except httpx.ConnectError as error:
            message = f"no node responds at {self.url} ({error}); {self._access.if_unreachable}"
            raise Unavailable(message) from error
        except (httpx.HTTPError, httpx.InvalidURL, UnicodeError) as error:
            reason = str(error) or type(error).__name__
            raise Unavailable(f"the connection to {self.url} failed: {reason}") from error


def _error_suffix(body: bytes) -> str:
    try:
        document = json.loads(body)
        error = document.get("error", document.get("exception", ""))
        if isinstance(error, dict):
            text = error.get("message", "")
        else:
            text = error
    except (ValueError, AttributeError, RecursionError):
        text = ""
    if not text:
        return ""
    return f": {str(text)[:200]}"
