"""Error responses: maps each exception to a status and `{"error": {"code", "message", "faults"}}`."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from pydantic import BaseModel, Field
from starlette.exceptions import HTTPException
from starlette.responses import JSONResponse, Response
from starlette.routing import Match

from nodegate.base.documents import dotted
from nodegate.errors import BadDocument, NodegateError

log = logging.getLogger("nodegate.api")

CODES = {
    400: "bad_request",
    401: "unauthorized",
    403: "refused",
    404: "not_found",
    405: "method_not_allowed",
    409: "conflict",
    413: "too_large",
    415: "not_json",
    421: "wrong_host",
    422: "invalid",
    502: "malformed",
    503: "unavailable",
}
"""The `code` for each status; any other status is `internal`."""
METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE")


class FaultView(BaseModel):
    """One validation error in the request. `key` is the dotted path of the field."""

    key: str
    message: str


class ErrorView(BaseModel):
    """An error: a machine-readable code and a human-readable message."""

    code: str
    message: str
    faults: tuple[FaultView, ...] = Field((), description="all validation errors in the request")


class ErrorDocument(BaseModel):
    """The body of every error response."""

    error: ErrorView


def documented(descriptions: Mapping[int, str]) -> Callable[..., dict[int | str, dict[str, Any]]]:
    """Return a function that documents a route's errors for OpenAPI. It takes HTTP statuses, and returns FastAPI's
    `responses` argument with the description of each."""
    return lambda *statuses: {
        status: {"model": ErrorDocument, "description": descriptions[status]} for status in statuses
    }


def error_response(
    status: int,
    message: str,
    *,
    faults: Iterable[FaultView] = (),
    headers: Mapping[str, str] | None = None,
) -> Response:
    view = ErrorView(code=CODES.get(status, "internal"), message=message, faults=tuple(faults))
    return JSONResponse(ErrorDocument(error=view).model_dump(mode="json"), status, headers)


def install(app: FastAPI) -> None:
    """Register the handlers that turn every exception from a route, even an unexpected one, into a JSON error
    response."""
    app.add_exception_handler(NodegateError, _handle_nodegate_error)
    app.add_exception_handler(RequestValidationError, _handle_validation_error)
    app.add_exception_handler(HTTPException, _handle_http_exception)
    app.add_exception_handler(Exception, _handle_unexpected)


async def _handle_nodegate_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, NodegateError)
    if isinstance(error, BadDocument):
        faults = [
            FaultView(
                key=fault.key, message=f"line {fault.line}: {fault.message}" if fault.line else fault.message
            )
            for fault in error.faults
        ]
        return _validation_response(error.code, faults)
    headers = None
    if error.code == 503:
        headers = {"Retry-After": "1"}
    return error_response(error.code, str(error), headers=headers)


def _validation_response(status: int, faults: Sequence[FaultView]) -> Response:
    message = "; ".join(f"{view.key}: {view.message}" if view.key else view.message for view in faults)
    return error_response(status, message, faults=faults)


async def _handle_validation_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, RequestValidationError)
    faults = []
    for item in error.errors():
        location, *path = item["loc"]
        if item["type"] == "json_invalid":
            faults.append(FaultView(key="", message=f"not valid JSON: {item['ctx']['error']}"))
            continue
        unknown = item["type"] == "extra_forbidden"
        if unknown:
            message = "unknown field"
        else:
            message = item["msg"].removeprefix("Value error, ")
        # Drop the names that pydantic adds to the path for the branches of a union.
        fields = [
            part for part in path if part not in {"str", "int", "float", "bool"} and "[" not in str(part)
        ]
        if location == "body":
            key = dotted(fields)
        else:
            key = f"{location} {'.'.join(map(str, path))}"
        faults.append(FaultView(key=key, message=message[:1].lower() + message[1:]))
    return _validation_response(422, faults)


async def _handle_http_exception(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    messages = {404: f"there is no {request.url.path} here; see /api/docs"}
    headers = error.headers
    if error.status_code == 405:
        headers = {"Allow": ", ".join(_allowed(request))}
    return error_response(error.status_code, messages.get(error.status_code, error.detail), headers=headers)


def _allowed(request: Request) -> list[str]:
    """The methods of all routes that match the request's path; Starlette lists only those of the first."""
    routes = request.app.routes
    return [
        method
        for method in METHODS
        if any(route.matches({**request.scope, "method": method})[0] is Match.FULL for route in routes)
    ]


async def _handle_unexpected(request: Request, error: Exception) -> Response:
    """Respond with a 500. This handler runs outside all middleware, so it adds the security headers itself. The server
    logs the traceback."""
    log.error("%s %s failed because of an internal error: %r", request.method, request.url.path, error)
    return error_response(500, "an internal error; see the log for details", headers=SECURITY_HEADERS)


BROWSER_HEADERS = {
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), geolocation=(), microphone=(), payment=(), usb=()",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}
"""Security headers of every response, including those of the dashboard and the portal."""
SECURITY_HEADERS = BROWSER_HEADERS | {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
}
