"""Client for another gateway's registration page (`web.portal.members`), whose responses are not trusted."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import TypeVar

from pydantic import BaseModel, ValidationError

from nodegate.base.net.http_client import RequestFailed, Response, blocking, fetch
from nodegate.errors import Malformed, Refused, Unavailable
from nodegate.nodes.joining.messages import Member, Offer

M = TypeVar("M", bound=BaseModel)

MAX_RESPONSE_BYTES = 16_384


class _Error(BaseModel):
    error: str


@dataclass(frozen=True)
class PoolPage:
    """A client for the registration page of a community pool. Methods raise Unavailable, Refused with the pool's
    reason, or Malformed if the server is no such page."""

    url: str
    timeout: float = 60.0
    local_address: str | None = None

    def offer(self) -> Offer:
        return self._call(Offer, "GET", "offer")

    def register(self, form: Mapping[str, str]) -> Member:
        return self._call(Member, "POST", "members", form)

    def member(self, key: str) -> Member:
        return self._call(Member, "GET", f"members/{key}")

    def refresh(self, key: str, form: Mapping[str, str] | None = None) -> Member:
        """Ask the community pool to re-read from this gateway the state of the API key whose id is `key`. `form` may
        have the field `secret`, with the key's new secret, or the field `proof`, which ends the registration."""
        return self._call(Member, "POST", f"members/{key}/refresh", form)

    def _call(self, model: type[M], verb: str, path: str, form: Mapping[str, str] | None = None) -> M:
        try:
            response = blocking(self._send(verb, path, form))
        except TimeoutError as error:
            raise Unavailable(f"{self.url} did not respond within {self.timeout:g} s") from error
        except RequestFailed as error:
            raise Unavailable(f"cannot reach {self.url}: {error}") from error
        status, body = response.status, response.body
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise Unavailable(f"{self.url} is unavailable (status {status}); try again in a minute")
        with suppress(ValidationError):
            if status == HTTPStatus.OK:
                return model.model_validate_json(body)
            if status == HTTPStatus.FORBIDDEN and verb == "POST":
                raise Refused(_Error.model_validate_json(body).error)
        raise Malformed(
            f"{self.url} is not a registration page that gateways can join (status {status}); "
            "give the URL that the pool's page shows, such as https://pool.example.org/join"
        )

    async def _send(self, verb: str, path: str, form: Mapping[str, str] | None) -> Response:
        """Send one request. This is asynchronous so that one timeout covers the whole exchange. No proxy is used,
        because the pool must see this gateway's address."""
        async with asyncio.timeout(self.timeout):
            return await fetch(
                verb,
                f"{self.url}/api/{path}",
                data=form,
                headers={"Accept-Encoding": "identity"},
                auto_decompress=False,
                limit=MAX_RESPONSE_BYTES,
                local_address=self.local_address,
                timeout=self.timeout,
            )
