"""HTTP requests to a node's own API, with errors that tell an operator what to do."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from nodegate.base.net.http_client import CannotConnect, RequestFailed, Response, fetch
from nodegate.errors import Malformed, NotFound, Refused, Unavailable

TIMEOUT = 10.0
MAX_RESPONSE_BYTES = 8 * 1024 * 1024
"""The limit for a response's size. A thousand HORNET peers need less than one megabyte, and so do IOTA Rebased's
metrics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """How to connect to a node's API, and which advice to add to error messages when that fails. The defaults suit the
    command line, which connects directly to the node's URL."""

    send: Callable[..., Awaitable[Response]] = fetch
    """Sends one request; it takes the arguments of `fetch`."""
    if_unreachable: str = "name its API with --node URL"
    if_refused: str | None = None
    """The advice in the error message if the node denies access. None selects the client class's default advice."""


DIRECT = Access()


class Api:
    """A client for one node. Methods raise Unavailable, Refused (with advice) or Malformed."""

    refusal = "see its log"
    """Advice shown when the node refuses access."""

    def __init__(self, url: str, *, headers: Mapping[str, str], timeout: float, access: Access) -> None:
        self.url = url.rstrip("/")
        self._timeout = timeout
        self._access = access
        self._headers = headers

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
            # No proxy: it must not see the token or intercept loopback traffic.
            response = await self._access.send(
                method,
                self.url + path,
                json=document,
                headers=self._headers,
                timeout=self._timeout,
                limit=MAX_RESPONSE_BYTES,
            )
        except TimeoutError as error:
            raise Unavailable(f"{self.url} did not respond within {self._timeout:g} s") from error
        except CannotConnect as error:
            message = f"no node responds at {self.url} ({error}); {self._access.if_unreachable}"
            raise Unavailable(message) from error
        except RequestFailed as error:
            raise Unavailable(f"the connection to {self.url} failed: {error}") from error
        if len(response.body) > MAX_RESPONSE_BYTES:
            raise Malformed(f"{self.url} returned more than {MAX_RESPONSE_BYTES >> 20} MiB")
        return response.status, response.body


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
