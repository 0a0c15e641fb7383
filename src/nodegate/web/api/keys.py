"""`/api/v1/keys`: clients' API keys."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Depends
from pydantic import ConfigDict, Field, field_validator
from starlette.responses import Response

from nodegate.components import ApiKeys
from nodegate.errors import Unavailable
from nodegate.keys.definitions import MAX_GRACE_SECONDS, KeyName, KeySettings
from nodegate.keys.limits import LimitName, usable_origins
from nodegate.keys.views.keys import (
    IssuedKey,
    KeyRow,
    KeysDocument,
)
from nodegate.nodes.joining.messages import PoolKeys
from nodegate.web.api.bodies import Body, StrictRoute
from nodegate.web.api.change_warning import add_warning, warn_of_unconfirmed
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.key_rotation import rotate

_responses = documented(
    {
        403: "the key belongs to a policy, or there are too many keys",
        404: "there is no such key",
        409: "the name is taken, the key was changed at the same time, or a joined pool cannot take its secret",
        422: "an invalid name or setting",
        503: "the store cannot be reached",
    }
)


class KeyChanges(KeySettings):
    """The settings to change; those that are left out stay as they are. Null or an empty list lifts a restriction. A limit
    that is given overrides the key's plan."""

    model_config = ConfigDict(extra="forbid")
    _origins = field_validator("origins")(usable_origins)


class KeyUpdate(KeyChanges):
    """The settings of an API key to change. `inherit` lists the limits that should come from the key's plan again."""

    inherit: tuple[LimitName, ...] = Field((), description="the limits to take from the plan again")


class NewKey(KeyChanges):
    """A key's name and settings. A limit that is given overrides the key's plan."""

    name: KeyName

    def settings(self) -> KeySettings:
        return KeySettings(**self.model_dump(exclude_unset=True, exclude={"name"}))


class Rotation(Body):
    """How to replace a key's secret."""

    grace_seconds: Annotated[float, Field(strict=False)] = Field(
        0, ge=0, le=MAX_GRACE_SECONDS, description="for how long the old secret still works"
    )
    force: bool = Field(False, description="rotate a joined pool's key without giving the pool the secret")


router = APIRouter(prefix="/api/v1", tags=["API keys"], route_class=StrictRoute)


async def keys_of(context: Context) -> ApiKeys:
    if context.api_keys is None:
        raise Unavailable("the store of API keys is not open")
    return context.api_keys


Keys = Annotated[ApiKeys, Depends(keys_of)]


@router.get("/keys", summary="All API keys", responses=_responses(503))
async def list_keys(keys: Keys) -> KeysDocument:
    """Lists all API keys, including those that policies declare, with their number of calls today and in this month."""
    return KeysDocument(keys=tuple(await keys.rows()))


@router.post("/keys", summary="Add an API key", status_code=201, responses=_responses(403, 409, 422, 503))
async def add_key(keys: Keys, new: NewKey) -> IssuedKey:
    """The key works at once. The response contains its secret, which is not stored and cannot be shown again."""
    return await keys.add(new.name, new.settings())


@router.get("/keys/{name}", summary="One API key", responses=_responses(404, 503))
async def show_key(keys: Keys, name: str) -> KeyRow:
    """Returns an API key's settings, and its number of calls today and in this month."""
    return await keys.row(name)


@router.patch("/keys/{name}", summary="Change an API key", responses=_responses(403, 404, 409, 422, 503))
async def change_key(
    context: Context, response: Response, keys: Keys, name: str, changes: KeyUpdate
) -> KeyRow:
    """Changes the given settings; `null` or `[]` lifts a restriction. The secret stays the same."""
    row = await keys.update(
        name, changes.model_dump(exclude_unset=True, exclude={"inherit"}), changes.inherit
    )
    await warn_of_unconfirmed(response, context, f"key/{name}")
    return row


@router.post(
    "/keys/{name}/rotate", summary="Replace a key's secret", responses=_responses(403, 404, 409, 422, 503)
)
async def rotate_key(
    context: Context, response: Response, keys: Keys, name: str, rotation: Rotation | None = None
) -> IssuedKey:
    """Gives an API key a new secret, and keeps its settings and usage. A revoked key becomes active again, with only
    the new secret. If `nodegate join` issued the key to a pool, that pool is sent the new secret, and the old one works
    for another minute by default."""
    rotation = rotation or Rotation()
    if rotation.force:
        issued = await keys.rotate(name, rotation.grace_seconds)
    else:
        issued, warning = await rotate(keys, name, rotation.grace_seconds)
        add_warning(response, warning)
    await warn_of_unconfirmed(response, context, f"key/{name}")
    return issued


@router.get("/pool-keys", summary="The keys of joined pools", responses=_responses(503))
async def list_pool_keys(keys: Keys) -> PoolKeys:
    """Lists the API keys that `nodegate join` has issued to other gateways' pools. `nodegate join` and `nodegate leave`
    use them to prove that an earlier registration at such a pool belongs to this gateway."""
    return keys.pool_keys()


@router.delete("/keys/{name}", summary="Revoke an API key", responses=_responses(403, 404, 409, 503))
async def revoke_key(context: Context, response: Response, keys: Keys, name: str) -> KeyRow:
    """Refuses all further requests with this API key, and closes its WebSockets. The key stays listed, with its
    usage."""
    row = await keys.revoke(name)
    await warn_of_unconfirmed(response, context, f"key/{name}")
    return row
