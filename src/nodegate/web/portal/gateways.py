"""Requests to a node that may be its owner's nodegate, to learn whether it would rate-limit the pool, and what capacity
it grants."""

from __future__ import annotations

import re
from dataclasses import replace
from http import HTTPStatus

from pydantic import BaseModel, Field, ValidationError

from nodegate.haproxy.config.firewall.own_usage import PATH, TRUSTED_PATH
from nodegate.model import Answer, Failure, Node, Question, Seconds, Secret
from nodegate.nodes.joining.messages import capacity_of
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.target import Target
from nodegate.settings.nodes import KEY
from nodegate.web.portal.records import Grant

TIMEOUT = Seconds(5.0)
MAX_RESPONSE_BYTES = 32_768

HEADERS = {
    "X-Api-Key": KEY,
    # Bypass the volunteer's cache: this gateway has its own, and must see the node's current state.
    "Cache-Control": "no-cache",
    # Mark the requests as proxied, so that the volunteer's gateway keeps restricted methods closed to them even if they
    # come from its local network.
    "Via": "1.1 nodegate",
}

_RULE = re.compile(rb'\(rule ([a-z0-9-]{1,32})\)"')


class _Limits(BaseModel):
    per_10s: int | None = None


class _Usage(BaseModel):
    """The fields that the portal needs from a volunteer's gateway's report on an API key: the key's name and limits."""

    key: str = Field(pattern=r"^[A-Za-z0-9_.-]{1,64}$")
    limits: _Limits


def with_grant(node: Node, grant: Grant | None) -> Node:
    """Return the node with the API key and headers that requests to a volunteer's own nodegate need. `grant` has the
    key; if it is None, the node is returned unchanged."""
    if grant is None:
        return node
    return replace(node, headers=HEADERS, key=grant.secret, secret=Secret(value=grant.secret))


async def limits_pool(target: Target) -> bool:
    """Whether `target` is another nodegate that would apply its ordinary client limits to this gateway's requests."""
    return bool(refusing_rule(await _get(target, TRUSTED_PATH)))


async def read_grant(target: Target, grant: Grant) -> Grant | Answer | Failure:
    """Ask a volunteer's nodegate to confirm the API key in `grant`. Return the grant with the call rate that the key
    now allows, or the response or failure if the key is not confirmed."""
    response = await _get(target, PATH)
    if isinstance(response, Failure):
        return replace(response, text=response.text.replace(grant.secret, KEY))
    try:
        usage = _Usage.model_validate_json(response.body)
    except ValidationError:
        return response
    if response.status != HTTPStatus.OK or usage.key != grant.name:
        return response
    return replace(grant, capacity=capacity_of(usage.limits.per_10s))


def refusing_rule(response: Answer | Failure) -> str:
    """The rule that a nodegate's refusal names; "" for any other response."""
    if isinstance(response, Answer) and (found := _RULE.search(response.body)):
        return found[1].decode()
    return ""


def why_unconfirmed(response: Answer | Failure) -> str:
    if isinstance(response, Failure):
        return f"the pool cannot reach your gateway: {response.text}"
    if rule := refusing_rule(response):
        return f"the gateway at this address refuses the pool's key (rule {rule})"
    return f"the server at this address does not confirm the pool's key (status {response.status})"


async def _get(target: Target, path: str) -> Answer | Failure:
    async with Exchanger(max_bytes=MAX_RESPONSE_BYTES) as exchanger:
        return (
            await exchanger.send(target, Question(method="GET", path=path), Deadline.within(TIMEOUT))
        ).outcome
