"""Policies that a release accepted are still accepted, and decide the same on the recorded requests."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import cache, lru_cache
from pathlib import Path
from typing import Any

from nodegate.policy.values import Policy
from released import verdicts
from released.accepted import OF_ALL_RELEASES, VERDICTS, unexplained
from released.corpus import Request
from released.records import of_each_release_with, read_json

UNKNOWN = re.compile(r"\d+ (method-unknown|path-unknown|http-method)")
"""Verdicts on what a release did not know. Later versions may know it."""


@lru_cache(maxsize=1)
def policy_of(kind: str, document: str) -> Policy:
    return verdicts.policy_of(kind, json.loads(document))


@cache  # most rows are the same in all releases
def verdict(
    kind: str, document: str, request: Request, peer: str, key: str | None, *, with_limits: bool
) -> str:
    decision = verdicts.decide(policy_of(kind, document), request, peer, key)
    return verdicts.verdict_of(decision, with_limits=with_limits)


def changes(entry: dict[str, Any]) -> Iterator[str]:
    document = json.dumps(entry["document"])
    for fields, peer, key, before in entry["rows"]:
        request = Request(*fields)
        now = verdict(entry["kind"], document, request, peer, key, with_limits=entry["with_limits"])
        if now != before and not UNKNOWN.fullmatch(before):
            client = f"from {peer} with key {key}" if key else f"from {peer}"
            sent = f"{request.verb} {request.target} {request.body}"
            yield f"{entry['kind']}, {entry['name']}, {client}: {sent}: was {before}, is {now}"


@of_each_release_with("verdicts.json.xz")
def test_verdicts_differ_only_where_that_is_accepted(release: Path) -> None:
    found = [line for entry in read_json(release / "verdicts.json.xz") for line in changes(entry)]
    problems = unexplained(found, OF_ALL_RELEASES | VERDICTS.get(release.name, {}))
    assert not problems, "\n".join(problems)
