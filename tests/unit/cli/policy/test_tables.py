"""How a policy is displayed."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.base.documents import parse
from nodegate.cli.policy.tables import methods_listing, policy_facts, tallies_listing
from nodegate.kinds.policies import load_policy
from nodegate.policy.values import Policy


def policy(text: str = "") -> Policy:
    """The shipped policy of IRI with these changes."""
    return load_policy("iri", parse(f'kind = "iri"\n{text}', file="own.toml")).policy


@pytest.mark.parametrize(
    ("text", "name", "words"),
    [
        ('default = "allow"', "other methods", "allowed"),
        ('default = "deny"', "other methods", "refused"),
        ('default = "allow"\n[unlisted]\ndeny = true', "other methods", "refused"),
        ("[budget]\nban_after = 7\nban_seconds = 90", "bans", "after 7 refusals in a minute, for 90 s"),
        ("[budget]\nban_after = 0", "bans", "none"),
        ("[client]\nallowed = []\ndenied = []\ntrusted = []", "networks", "everybody"),
        (
            '[client]\ndenied = ["192.0.2.0/24"]\ntrusted = ["198.51.100.1/32"]', "networks",
            "denied 192.0.2.0/24, trusted 198.51.100.1/32",
        ),
        ("[client]\nkey_required = true", "API keys", " (required)"),
        ("", "API keys", ""),
    ],
)  # fmt: skip
def test_rules_for_all_requests_are_described_in_words(text: str, name: str, words: str) -> None:
    assert policy_facts(policy(text))[name] == words


def test_open_methods_come_first_with_their_numbers() -> None:
    text = "[methods.getTips]\ndeny = true\n[methods.getNodeInfo]\ncost = 1\ntimeout = 2.5"
    lines = [line.split() for line in methods_listing(policy(text)).lines()][1:]
    allowed = [line[1] for line in lines]
    assert allowed == sorted(allowed, reverse=True)
    assert {"yes", "no"} == set(allowed)
    rows: dict[str, Any] = {line[0]: line for line in lines}
    assert rows["getTips"][3:] == ["-"] * 5
    assert rows["getNodeInfo"][3] == "1"
    assert "2.5" in rows["getNodeInfo"]


def test_tallies_have_a_column_for_each_number() -> None:
    tally = {
        "requests": 1200,
        "now_refused": 3,
        "now_allowed": 0,
        "cost_before": 9,
        "cost_after": 8,
        "rules": {"banned": 3},
    }
    names, row = (" ".join(line.split()) for line in tallies_listing("CLIENT", {"a": tally}).lines())
    assert names == "CLIENT REQUESTS NOW REFUSED NOW ALLOWED COST BEFORE COST AFTER RULES"
    assert row == "a 1,200 3 0 9 8 banned 3"
