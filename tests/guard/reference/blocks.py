"""Blocks of IOTA that are posted to a node: has their sender done the proof of work, or is the node to do it? Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

from guard.reference.arguments import asked_for
from guard.reference.rpc import admit, read_json
from nodegate.policy.values import Policy

JSON = b"application/json"
_TYPE = re.compile(rb"\s*([^;\s]*)")
_NONCE = re.compile(rb"0*[1-9][0-9]*")
_NONCE_BYTES = 8
"""At the end of a block in binary form."""


def type_of(values: Sequence[bytes]) -> bytes | None:
    """The type that the Content-Type headers name, in lower case and without parameters; None if there is not one."""
    found = _TYPE.match(values[0].lower()) if len(values) == 1 else None
    return found.group(1) if found is not None else None


def method_of_block(policy: Policy, name: str, kind: bytes | None, body: bytes) -> str:
    """The method that a posted block counts as: `name`, or the one for blocks without proof of work. Raises Refusal."""
    other = policy.methods[name].without_pow
    if other is None or _is_proven(policy, name, kind, body):
        return name
    admit(policy.methods[other], other)
    return other


def _is_proven(policy: Policy, name: str, kind: bytes | None, body: bytes) -> bool:
    """Without a nonce, or with 0, the node does the work."""
    if kind != JSON:
        return bool(body[-_NONCE_BYTES:].strip(b"\0"))
    with asked_for(name):
        block, _ = read_json(policy, body)
    nonce = block.get("nonce") if isinstance(block, dict) else None
    return isinstance(nonce, bytes) and _NONCE.fullmatch(nonce) is not None
