"""Policies that a release accepted are still accepted, and decide the same on the recorded requests."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from released import verdicts
from released.accepted import OF_ALL_RELEASES, VERDICTS, unexplained
from released.corpus import Request
from released.records import of_each_release_with, read_json

UNKNOWN = re.compile(r"\d+ (method-unknown|path-unknown|http-method)")
"""Verdicts on what a release did not know. Later versions may know it."""


def changes(entry: dict[str, Any]) -> Iterator[str]:
    policy = verdicts.policy_of(entry["kind"], entry["document"])
    for fields, peer, key, before in entry["rows"]:
        request = Request(*fields)
        decision = verdicts.decide(policy, request, peer, key)
        now = verdicts.verdict_of(decision, with_limits=entry["with_limits"])
        if now != before and not UNKNOWN.fullmatch(before):
            client = f"from {peer} with key {key}" if key else f"from {peer}"
            sent = f"{request.verb} {request.target} {request.body}"
            yield f"{entry['kind']}, {entry['name']}, {client}: {sent}: was {before}, is {now}"


@of_each_release_with("verdicts.json.xz")
def test_verdicts_differ_only_where_that_is_accepted(release: Path) -> None:
    found = [line for entry in read_json(release / "verdicts.json.xz") for line in changes(entry)]
    problems = unexplained(found, OF_ALL_RELEASES | VERDICTS.get(release.name, {}))
    assert not problems, "\n".join(problems)
