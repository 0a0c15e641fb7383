"""Classifies the errors in responses to probes. The shipped error table is used, because a probe may run without a
gateway."""

from __future__ import annotations

from http import HTTPStatus

from nodegate.base.kind_files import KindFiles, active_kind_files, cached_per_files
from nodegate.errors import BadDocument
from nodegate.haproxy.contract.limits import ERROR_SCAN_BYTES
from nodegate.haproxy.guard.library import Guard
from nodegate.model import Answer
from nodegate.model.node_errors import Classification


def classify(kind: str, status: int, body: bytes) -> Classification:
    """Classify a JSON-RPC response of a node of `kind`. Raises GuardUnavailable."""
    return _guard(kind, active_kind_files()).classify(status, body)


def is_throttled(kind: str, response: Answer) -> bool:
    """Whether HAProxy would pause a provider for this response."""
    has_error = response.status == HTTPStatus.OK and b'"error"' in response.body[:ERROR_SCAN_BYTES]
    if not has_error and response.status != HTTPStatus.TOO_MANY_REQUESTS:
        return False
    return classify(kind, response.status, response.body).is_throttling


@cached_per_files
def _guard(kind: str, files: KindFiles) -> Guard:
    # Policies need pydantic and all settings. The relay imports the kinds' packages, and saves 8 MB without those.
    from nodegate.kinds.policies import closed_policy, shipped_policy
    from nodegate.policy.compiler.program import program_parts

    try:
        policy = shipped_policy(kind, files)
    except BadDocument:  # the daemon reports the invalid policy
        policy = closed_policy(kind).policy
    return Guard(kind, program_parts(policy))
