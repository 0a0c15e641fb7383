"""Makes a call that has executed a transaction auditable, by turning it into a lookup of that transaction. Pure."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from types import ModuleType
from typing import Any

from nodegate.base.text.base58 import base58
from nodegate.errors import Malformed
from nodegate.kinds.audits import Submission, audits_of
from nodegate.relay.cache.evidence import Query
from nodegate.trust.audits.items import query_of
from nodegate.trust.audits.samples import UNREADABLE, Claim, Sample


def as_lookup(claim: Claim, kind: str) -> Claim:
    """If an audited call executes a transaction, replace the call with a lookup of that transaction, which is safe to
    repeat on other nodes.

    The digest to look up is computed from the client's request. The digest in the node's result is not used, because a
    lying node could name another, successful transaction there."""
    submission = audits_of(kind).submission
    if submission is None or claim.query.method != submission.method:
        return claim
    query = query_of(submission.lookup, {"digest": _digest_of(submission, claim.query.params)})
    if query is None:
        return claim
    result = claim.result
    if isinstance(result, dict):
        result = {name: value for name, value in result.items() if name not in submission.unsettled}
    return Claim(query, result, is_submission=True)


def decoded_lookups(sample: Sample, codec: ModuleType) -> list[Claim]:
    """Return a claim, in the form of a lookup, for each transaction that a call without JSON (gRPC) has executed. A
    call that has failed as a whole has no response body, and gives none."""
    if not (sample.response or sample.is_truncated):
        return []
    if not (digests := codec.executed_digests(sample.target.partition("?")[0], sample.request)):
        return []
    results: Sequence[Any]
    try:
        results = codec.executions(sample.response, digests)
    except Malformed:
        results = [UNREADABLE] * len(digests)
    return [
        Claim(Query(method=codec.LOOKUP, params=[digest, True]), result, is_submission=True)
        for digest, result in zip(digests, results, strict=True)
        if result is not None
    ]


def _digest_of(submission: Submission, params: Any) -> str | None:
    """Compute the digest of the transaction in a call's arguments. Return None if the arguments are malformed or
    ambiguous, because a client could use them to make an honest node look like a liar."""
    if isinstance(params, dict):
        given = [params[name] for name in submission.names if name in params]
    else:
        given = params[:1] if isinstance(params, list) else []
    try:
        (text,) = given
        transaction = base64.b64decode(text, validate=True)
    except (TypeError, ValueError):
        return None
    return base58(submission.digest_of(transaction))
