"""`/api/v1/policies`: show, preview and apply policies."""

from __future__ import annotations

import asyncio
import ipaddress
from pathlib import Path
from typing import Any

from fastapi import APIRouter, Response
from pydantic import Field

from nodegate.base.documents import Document, parse
from nodegate.components import GatewayContext
from nodegate.errors import BadDocument, Unavailable
from nodegate.kinds import conventions_of, typical_request
from nodegate.kinds.policies import load_policy
from nodegate.model import Heights
from nodegate.monitoring.telemetry.access_log import CHUNK_BYTES, newest
from nodegate.monitoring.telemetry.audit import acting, current_actor
from nodegate.policy.active import ActivePolicy, PolicyApplied, of_kind
from nodegate.policy.check import require_valid
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.compiler.replay import Replay
from nodegate.policy.controls import new_exposures
from nodegate.policy.difference import differences, is_open
from nodegate.policy.document import LoadedPolicy, kind_of
from nodegate.policy.values import Policy
from nodegate.views.policy import (
    PoliciesDocument,
    PolicyDetail,
    PolicyHistory,
    PolicyPreview,
    PolicyRow,
)
from nodegate.web.api.bodies import Body, StrictRoute
from nodegate.web.api.change_warning import warn_of_unconfirmed
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.intents import log_intent

_responses = documented(
    {
        403: "HAProxy rejected it; the previous policy was restored",
        404: "no pool of that kind has a policy, or there is no such revision",
        409: "nodegate.toml names the file for this kind: change it there",
        422: "the document has errors; each is named by its key",
        503: "HAProxy cannot be reached; nothing was changed",
    }
)


class NewPolicy(Body):
    """A policy document to apply."""

    toml: str = Field(description="the full text of the document")
    file: str = Field("document", max_length=200, description="its name, for messages")


class Rollback(Body):
    """The revision to apply again."""

    revision: int | None = Field(None, ge=1, description="null: the one before the active one")


router = APIRouter(prefix="/api/v1/policies", tags=["firewall"], route_class=StrictRoute)


@router.get("", summary="Active policies")
async def list_policies(context: Context) -> PoliciesDocument:
    """One row for each kind of node that has a policy, and one for each pool-specific document."""
    in_use = context.policies.in_use()
    of_kinds = [of_kind(in_use, kind) for kind in context.policies.kinds()]
    return PoliciesDocument(
        policies=tuple(map(_row, of_kinds)),
        own=tuple(_row(each) for each in in_use if each not in of_kinds),
        faults=tuple(context.policies.faults),
    )


@router.get("/{kind}", summary="One policy in full", responses=_responses(404))
async def show_policy(context: Context, kind: str, pool: str | None = None) -> PolicyDetail:
    """The active policy: all effective values, and the operator's document. With `pool`, that pool's policy."""
    found = of_kind(context.policies.in_use(), kind, pool)
    document = None
    toml = None
    if found.operator is not None:
        document = found.operator.data
        toml = found.operator.text
    return PolicyDetail(
        **_row(found).model_dump(),
        document=document,
        toml=toml,
        effective=found.loaded.policy.model_dump(mode="json", by_alias=True),
    )


@router.put("/{kind}", summary="Apply a policy", responses=_responses(403, 404, 409, 422, 503))
async def apply_policy(context: Context, response: Response, kind: str, new: NewPolicy) -> PolicyApplied:
    """Validates a document and applies it atomically, on top of the shipped policy. Numbers change without a reload.
    The status is 409 if nodegate.toml names a file for this policy: change that file instead."""
    return await _put_and_warn(context, response, kind, parse(new.toml, file=new.file))


@router.post("/{kind}/preview", summary="Preview a policy", responses=_responses(404, 422))
async def preview_policy(context: Context, kind: str, new: NewPolicy) -> PolicyPreview:
    """Show what the document would change, and which recent requests it would treat differently, without applying it."""
    return await preview(context, kind, new.toml, new.file)


@router.delete("/{kind}", summary="Revert to the shipped policy", responses=_responses(403, 404, 409, 503))
async def withdraw_policy(context: Context, response: Response, kind: str) -> PolicyApplied:
    """Drop the operator's document of that kind."""
    return await _put_and_warn(context, response, kind, None)


@router.get("/{kind}/history", summary="Earlier revisions of a policy", responses=_responses(404, 503))
async def policy_history(context: Context, kind: str) -> PolicyHistory:
    """The latest documents of that kind, with who applied them and when. All gateways of a cluster have the same list."""
    revisions = tuple(await context.policies.history(kind))
    policy = of_kind(context.policies.in_use(), kind)
    text = None
    if policy.operator is not None:
        text = policy.operator.text
    matching = (each.revision for each in revisions if each.toml == text and not policy.own)
    return PolicyHistory(kind=kind, active=max(matching, default=None), revisions=revisions)


@router.post("/{kind}/rollback", summary="Roll back a policy", responses=_responses(403, 404, 409, 422, 503))
async def roll_back_policy(
    context: Context, response: Response, kind: str, rollback: Rollback
) -> PolicyApplied:
    """Applies an earlier document again, on top of the current shipped policy, as a new revision. Without
    `revision`, it is the previous one."""
    found = (await policy_history(context, kind)).find(rollback.revision)
    document = None
    if found.toml is not None:
        document = parse(found.toml, file=found.source)
    with acting(current_actor(), f"rollback to revision {found.revision}"):
        return await _put_and_warn(context, response, kind, document)


async def _put_and_warn(
    context: GatewayContext, response: Response, kind: str, document: Document | None
) -> PolicyApplied:
    applied = await put_policy(context, kind, document)
    await warn_of_unconfirmed(response, context, f"policy/{kind}")
    return applied


async def put_policy(context: GatewayContext, kind: str, document: Document | None) -> PolicyApplied:
    """Apply an operator's policy `document` for a kind of node; None restores the default policy. Errors of
    `Policies.put`, such as BadDocument for an invalid document, are passed on."""
    policies = context.policies
    if document is not None:
        _require_kind(document, kind)
    applied = await policies.put(kind, document)
    context.wake()
    log_intent(
        f"the policy of {applied.kind} is version {applied.version} now",
        kind=applied.kind,
        before=applied.before or None,
        changes=len(applied.differences),
        reload=applied.reload or None,
    )
    return applied


def _row(found: ActivePolicy) -> PolicyRow:
    policy = found.loaded.policy
    own = found.operator
    opened = sum(is_open(policy, name) for name in policy.methods)
    return PolicyRow(
        kind=found.kind,
        version=found.version,
        source="shipped" if own is None else own.file,
        default=policy.default,
        open=opened,
        closed=len(policy.methods) - opened,
        pools=found.pools,
        key_required_pools=found.key_required_pools,
    )


def _require_kind(document: Document, kind: str) -> None:
    if kind_of(document) != kind:
        raise BadDocument([document.fault(("kind",), f"this document is not for {kind!r}")])


REPLAY_BYTES = 2 * CHUNK_BYTES
"""Bytes at the end of the access log that a preview replays: some 4,000 requests, in a quarter of a second."""
UNKNOWN_CLIENT = "192.0.2.7"
"""A client address for dry runs, from a documentation range, so that no policy has a reason to list it."""


async def preview(context: GatewayContext, kind: str, text: str, file: str = "document") -> PolicyPreview:
    """Replay recent requests under the active policy and under this document.

    Raises BadDocument with all its errors, NotFound if no pool of the kind has a policy."""
    document = parse(text, file=file)
    _require_kind(document, kind)
    active = of_kind(context.policies.in_use(), kind)
    return await asyncio.to_thread(_preview, context.directory, active, load_policy(kind, document))


def _preview(directory: Path, active: ActivePolicy, loaded: LoadedPolicy) -> PolicyPreview:
    before = active.loaded.policy
    after = loaded.policy
    warnings = require_valid(loaded)
    try:
        lines = [line for line in newest(directory, size=REPLAY_BYTES) if line.kind == after.kind][::-1]
    except Unavailable:
        lines = []
    run = Replay(before, after, active.key_required_pools)
    for line in lines:
        run.feed(line)
    found = run.document()
    passed = sum(line.verdict != "refused" for line in lines)
    since = None
    if lines:
        since = lines[0].time
    changes = {
        "differences": differences(before, after),
        "warnings": warnings,
        "exposures": [str(each) for each in new_exposures(before, after)],
        "since": since,
        "clients": [
            {**row, "client": client, "rules": tuple(row["rules"])}
            for client, row in found["clients"].items()
            if row["now_refused"] or row["now_allowed"]
        ],
        "locks_out": _locks_out(after) > _locks_out(before) or found["now_refused"] > passed / 2,
    }
    return PolicyPreview.model_validate(found | changes)


def _locks_out(policy: Policy) -> bool:
    """Return True if the policy refuses even the kind's typical request from an unknown client."""
    document = dry_run_request(policy, client=UNKNOWN_CLIENT, **ordinary_request(policy.kind))
    return bool(document["verdict"] == "refuse")


def ordinary_request(kind: str) -> dict[str, Any]:
    """A request that every node of the kind supports, as keyword arguments for `dry_run_request`."""
    request = typical_request(kind)
    headers = conventions_of(kind).headers
    return {
        "method": request.method,
        "path": request.path or "/",
        "body": request.body.decode(errors="replace"),  # a gRPC message is binary, and the guard ignores it
        "headers": "\n".join(f"{name}: {value}" for name, value in headers.items()),
    }


def dry_run_request(
    policy: Policy, *, method: str, path: str, body: str, headers: str, client: str, head: int | None = None
) -> dict[str, Any]:
    """The guard's decision as a document. `headers` has one `NAME: VALUE` per line, `client` is an address or empty,
    `head` is the chain's height. Raises BadDocument for invalid input."""
    pairs = []
    for line in filter(str.strip, headers.splitlines()):
        name, colon, value = line.partition(":")
        if not colon or not name.strip():
            raise BadDocument.at("request", f"write headers as NAME: VALUE, not {line!r}")
        pairs.append((name.strip(), value.strip().encode("utf-8", "surrogatepass")))
    request = GuardRequest(
        method=method,
        target=path.encode("utf-8", "surrogatepass"),
        headers=pairs,
        body=body.encode("utf-8", "surrogatepass"),
        peer=_address(client),
        heights=Heights(head=head),
    )
    return validate_request(policy, request).document()


def _address(text: str) -> str | None:
    if not text.strip():
        return None
    try:
        return str(ipaddress.ip_address(text.strip()))
    except ValueError as error:
        raise BadDocument.at("request", f"{text!r} is not an IP address") from error
