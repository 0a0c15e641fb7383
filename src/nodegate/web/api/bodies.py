"""Strict parsing of JSON request bodies and forms."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine
from typing import Any
from urllib.parse import parse_qsl

from fastapi import HTTPException, Request
from fastapi.routing import APIRoute
from pydantic import BaseModel, ConfigDict, ValidationInfo, field_validator
from starlette.requests import ClientDisconnect
from starlette.responses import Response

from nodegate.errors import Malformed
from nodegate.nodes.records.node import NodeDocument
from nodegate.nodes.records.strictjson import strict_json
from nodegate.settings.checks import Kind, NodeUrl


class Body(BaseModel):
    """Base class of request bodies: no unknown fields, no type coercion."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True, allow_inf_nan=False)


class NodeChanges(NodeDocument):
    """The fields of a node to change; those that are left out stay as they are.

    The id cannot be changed: add a new node instead. `labels`, `options` and `provider` are replaced as a whole.
    """

    url: NodeUrl = ""
    kind: Kind = ""

    @field_validator("key")
    @classmethod
    def _is_used(cls, key: str | None, info: ValidationInfo) -> str | None:
        """Accept any `key`. This overrides the inherited validator, which checks that the node's other fields refer to
        the key, and so cannot work on a partial update."""
        return key

    def given(self) -> dict[str, Any]:
        return self.model_dump(exclude_unset=True)


class StrictRequest(Request):
    """A request with unambiguous JSON: no duplicate keys, no NaN, no unbounded nesting."""

    async def json(self) -> Any:
        """Parse the body; syntax errors are left to FastAPI's own handler."""
        body = await self.body()
        try:
            return strict_json(body)
        except json.JSONDecodeError:
            raise
        except UnicodeDecodeError as error:
            raise HTTPException(422, "not valid JSON: the body is not UTF-8") from error
        except ValueError as error:
            raise HTTPException(422, f"not valid JSON: {error}") from error


class StrictRoute(APIRoute):
    """A route that reads its body as a StrictRequest."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handle = super().get_route_handler()

        async def strict(request: Request) -> Response:
            return await handle(StrictRequest(request.scope, request.receive))

        return strict


MAX_FORM_BYTES = 8192
"""Size limit of a form's body. The largest legitimate form has under 1,500 bytes."""
MAX_FIELDS = 10
MAX_FIELD_LENGTH = 1100
"""Characters per field; a password may have 1,024."""
FORM_TIMEOUT = 10.0


async def read_form(request: Request) -> dict[str, str]:
    """Read the fields of a form. Raises Malformed for another content type, an oversized body, or a timeout."""
    media_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if media_type != "application/x-www-form-urlencoded":
        raise Malformed("This is not a form of this page.")
    body = bytearray()
    try:
        async with asyncio.timeout(FORM_TIMEOUT):
            async for chunk in request.stream():
                body += chunk
                if len(body) > MAX_FORM_BYTES:
                    raise Malformed("This form is too long.")
        pairs = parse_qsl(body.decode("utf-8"), keep_blank_values=True, max_num_fields=MAX_FIELDS)
    except (TimeoutError, ValueError, ClientDisconnect) as error:
        raise Malformed("This form is incomplete.") from error
    fields = dict(pairs)
    if len(fields) != len(pairs) or any(len(value) > MAX_FIELD_LENGTH for value in fields.values()):
        raise Malformed("This form was modified in transit.")
    return fields
