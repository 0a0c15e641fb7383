"""The admin API as one ASGI application: it reads the Snapshot and writes intents to the registry. It accesses HAProxy
directly only for state that the registry does not hold: counters and bans."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any

from fastapi import APIRouter, FastAPI, Security
from fastapi.security import HTTPBearer
from starlette.responses import HTMLResponse
from starlette.types import ASGIApp

from nodegate import __version__
from nodegate.components import GatewayContext
from nodegate.web.api import (
    cache,
    clients,
    errors,
    events,
    key_activity,
    key_plans,
    key_usage,
    keys,
    nodes,
    policy,
    registrations,
    reload,
    requests,
    system,
)
from nodegate.web.api.change_warning import ChangeWarning
from nodegate.web.api.middleware import AdminMiddleware
from nodegate.web.api.reference import page

DESCRIPTION = (
    "Send the token from the file `token` of the state directory as `Authorization: Bearer TOKEN`; only "
    "`/healthz`, `/readyz` and this documentation need none. Times are ISO 8601 in UTC, null means not known. "
    "Failed requests return an `ErrorDocument`."
)


@functools.cache
def api_router() -> APIRouter:
    """All routes. Applications share them, because FastAPI takes most of a second to prepare them."""
    router = APIRouter()
    # The next two values only document authentication in the OpenAPI schema. `AdminMiddleware` does the actual token
    # check, before any route runs.
    bearer = [Security(HTTPBearer(auto_error=False, description="the file `token` of the state directory"))]
    unauthorized: dict[int | str, dict[str, Any]] = {
        401: {"model": errors.ErrorDocument, "description": "no token, or a wrong one"},
    }
    for module in (
        nodes,
        policy,
        clients,
        keys,
        key_activity,
        key_plans,
        key_usage,
        cache,
        requests,
        registrations,
        events,
        system,
        reload,
    ):
        router.include_router(module.router, dependencies=bearer, responses=unauthorized)
    router.include_router(system.open_router)
    return router


def create_app(context: GatewayContext, *, mounts: Mapping[str, ASGIApp] | None = None) -> FastAPI:
    """Build the admin API's application for a gateway. `mounts` are other applications to serve on the same address,
    such as the dashboard, by the first segment of their paths."""
    app = FastAPI(
        title="nodegate admin API",
        version=__version__,
        description=DESCRIPTION,
        openapi_url="/api/openapi.json",
        docs_url=None,
        redoc_url=None,
    )
    app.state.context = context
    errors.install(app)
    app.router.routes.extend(api_router().routes)
    app.add_route("/api/docs", lambda request: HTMLResponse(page(app.openapi())), include_in_schema=False)
    app.add_middleware(ChangeWarning, warning=lambda: context.gateways().warning)
    app.add_middleware(
        AdminMiddleware,
        role_of=context.role_of,
        admin=context.settings.gateway.admin,
        mounts=mounts,
        proxies=context.settings.dashboard.trusted_proxies,
    )
    return app
