"""Warns an API caller when the cluster may still lose a change, or does not enforce it on every gateway yet."""

from __future__ import annotations

import re
from collections.abc import Callable

from starlette.datastructures import MutableHeaders
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from nodegate.components import GatewayContext
from nodegate.views.cluster import WARNING_HEADER

SHARED_PATHS = tuple(f"/api/v1/{name}" for name in ("nodes", "policies", "bans", "keys", "plans"))


async def warn_of_unconfirmed(response: Response, context: GatewayContext, subject: str) -> None:
    """Add a warning header to `response` if any gateways of the cluster have not confirmed a change, and name them.
    `subject` is what was changed, such as `key/NAME`. Every route that can restrict access calls this."""
    add_warning(response, await context.unconfirmed(subject))


def add_warning(response: Response, warning: str | None) -> None:
    """Add the warning, if there is one. It may quote another server, so it is reduced to printable ASCII."""
    if warning:
        response.headers.append(WARNING_HEADER, re.sub("[^ -~]", "?", warning))


class ChangeWarning:
    """Middleware that adds a warning header to the response to a successful change of nodes, policies, bans, keys or
    plans. The callback `warning` returns the cluster's current warning, or None if there is none."""

    def __init__(self, app: ASGIApp, *, warning: Callable[[], str | None]) -> None:
        self._app = app
        self._warning = warning

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def sending(message: Message) -> None:
            is_success = message["type"] == "http.response.start" and message["status"] < 300
            if is_success and (warning := self._warning()):
                headers = MutableHeaders(scope=message)
                headers[WARNING_HEADER] = "; ".join([*headers.getlist(WARNING_HEADER), warning])
            await send(message)

        is_change = scope.get("method", "GET") not in {"GET", "HEAD"} and scope["path"].startswith(
            SHARED_PATHS
        )
        await self._app(scope, receive, sending if is_change else send)
