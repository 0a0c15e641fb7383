"""The route that reloads nodegate.toml."""

from __future__ import annotations

from fastapi import APIRouter

from nodegate.views.reload import ReloadDocument
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented

_ERRORS = {
    403: "the gateway was started without a file",
    422: "the file is invalid or cannot be applied; the previous configuration stays active",
}

router = APIRouter()


@router.post(
    "/api/v1/reload",
    tags=["gateway"],
    summary="Reload nodegate.toml",
    responses=documented(_ERRORS)(*_ERRORS),
)
async def reload(context: Context) -> ReloadDocument:
    """Reads the file again, with the files that it names, and returns the changes once HAProxy serves with the new
    configuration. The status is 422 if the old one stays active."""
    return await context.reloader.reload()
