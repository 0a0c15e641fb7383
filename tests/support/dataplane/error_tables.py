"""Guards with an error table, and responses to classify."""

from __future__ import annotations

import json
from functools import cache

from nodegate.base.documents import parse
from nodegate.haproxy.guard.library import Guard
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.program import program_parts


@cache
def evm_guard(toml: str = "") -> Guard:
    """The guard for the shipped EVM policy, with the operator's `toml`."""
    return Guard("evm", program_parts(load_policy("evm", parse(toml, file="policy.toml")).policy))


def error_response(code: int | None, message: object, data: object = None) -> bytes:
    error = {"code": code, "message": message, "data": data}
    fields = {name: value for name, value in error.items() if value is not None}
    return json.dumps({"jsonrpc": "2.0", "id": 1, "error": fields}).encode()
