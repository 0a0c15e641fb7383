"""What the guard decides on a corpus of requests, under the shipped policies and under operators' documents."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from nodegate.base.documents import Document
from nodegate.errors import BadDocument
from nodegate.kinds.policies import load_policy
from nodegate.model import Heights
from nodegate.policy.check import require_valid
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.values import Policy
from released import corpus

LOCAL = "10.0.0.1"
PUBLIC = "192.0.2.1"
HEAD = 10_000


def policy_of(kind: str, document: Mapping[str, Any]) -> Policy:
    """The policy that a gateway would apply. Raises BadDocument."""
    loaded = load_policy(kind, Document(file="own.toml", data=document, lines={}))
    require_valid(loaded)
    return loaded.policy


def decide(policy: Policy, request: corpus.Request, peer: str, key: str | None) -> dict[str, Any]:
    """The document of `nodegate policy try --json`."""
    headers = {"Content-Type": request.content_type, "X-IOTA-API-Version": "1", "X-Api-Key": key}
    sent = GuardRequest(
        method=request.verb,
        target=request.target.encode(),
        headers=[(name, value.encode()) for name, value in headers.items() if value is not None],
        body=request.body.encode(),
        peer=peer,
        heights=Heights(head=HEAD),
    )
    return validate_request(policy, sent).document()


def verdict_of(decision: Mapping[str, Any], *, with_limits: bool) -> str:
    """`allow`, or the status and rule of the refusal; for a split batch, those of each call."""
    if "calls" in decision:
        verdicts = [verdict_of(call, with_limits=with_limits) for call in decision["calls"]]
        return ", ".join(verdicts)
    if decision["verdict"] != "allow":
        return f"{decision['status']} {decision['rule']}"
    if with_limits and "cost" in decision:
        return f"allow (cost {decision['cost']}, timeout {decision['timeout']:g})"
    return "allow"


def record() -> Iterator[dict[str, Any]]:
    """One entry for each kind and each document that this version accepts, with its requests and their verdicts."""
    for kind in corpus.KINDS:
        shipped = policy_of(kind, {})
        requests = list(dict.fromkeys(corpus.requests(shipped)))
        for name, document in corpus.documents(shipped).items():
            try:
                policy = policy_of(kind, document)
            except BadDocument:
                continue
            with_limits = name == "own limits"  # shipped costs and timeouts may change
            rows = [
                [request, peer, key, verdict_of(decide(policy, request, peer, key), with_limits=with_limits)]
                for request in requests
                for peer, key in _clients(name, shipped, request)
            ]
            yield {"kind": kind, "name": name, "document": document, "with_limits": with_limits, "rows": rows}


def _clients(document_name: str, shipped: Policy, request: corpus.Request) -> list[tuple[str, str | None]]:
    """The addresses and API keys from which the request is sent."""
    if document_name == "shipped":
        return [(LOCAL, None), (PUBLIC, None)]
    if document_name == "keys":
        method = decide(shipped, request, LOCAL, None).get("method")
        keys = dict.fromkeys([None, method, next(iter(shipped.methods))])
        return [(PUBLIC, key) for key in keys]
    return [(LOCAL, None)]
