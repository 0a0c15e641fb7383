"""Origins as people type them, in policies and for API keys."""

from __future__ import annotations

import pytest
from pydantic import ValidationError

from nodegate.base.documents import parse
from nodegate.errors import BadDocument
from nodegate.keys.definitions import KeySettings
from nodegate.kinds.policies import load_policy
from nodegate.policy.check import require_valid
from nodegate.web.api.key_plans import PlanChanges
from nodegate.web.api.keys import KeyChanges


def loaded(origin: str) -> tuple[str, list[tuple[str, int | None, str]]]:
    """The origin as a policy holds it, and the places of the warnings about it."""
    policy = load_policy("evm", parse(f"[cors]\norigins = ['{origin}']", file="p.toml"))
    assert policy.policy.cors is not None
    warnings = [(each.file, each.line, each.key) for each in require_valid(policy) if "cors" in each.key]
    return policy.policy.cors.origins[0], warnings


@pytest.mark.parametrize(
    ("typed", "sent"),
    [
        ("https://app.example.org/", "https://app.example.org"),
        ("https://app.example.org/*", "https://app.example.org"),
        ("HTTPS://App.Example.org:443/", "https://app.example.org"),
        ("http://localhost:80", "http://localhost"),
        ("http://localhost:443", "http://localhost:443"),
        ("http://localhost:*/", "http://localhost:*"),
        ("https://[2001:DB8::1]:443", "https://[2001:db8::1]"),
        ("https://*.Bücher.example:443", "https://*.xn--bcher-kva.example"),
        ("https://straße.example", "https://xn--strae-oqa.example"),
        ("safari-web-extension://AB-12/", "safari-web-extension://AB-12"),
    ],
)
def test_an_origin_with_one_meaning_is_normalised(typed: str, sent: str) -> None:
    assert loaded(typed) == (sent, [])
    assert KeyChanges(origins=(typed,)).origins == PlanChanges(origins=(typed,)).origins == (sent,)


@pytest.mark.parametrize(
    "origin", ["*", "null", "*.example.org", "https://*", "*://a.example", "http*", "file://"]
)
def test_patterns_that_match_stay_as_they_are(origin: str) -> None:
    assert loaded(origin) == (origin, [])


@pytest.mark.parametrize(
    "origin",
    [
        "app.example.org",
        "localhost:*",
        "*.example.org/app",
        "*.example.org:443",
        "https://pages.example/mine",
        "https://pages.example/mine/*",
        "https://a.example?x=1",
        "https://user@a.example",
        "https://a.example,https://b.example",
        "wss://a.example",
        "https://*:443",
    ],
)
def test_any_other_origin_is_reported_and_not_widened(origin: str) -> None:
    assert loaded(origin) == (origin, [("p.toml", 2, "cors.origins")])
    for changes in (KeyChanges, PlanChanges):
        with pytest.raises(ValidationError, match="origin"):
            changes(origins=(origin,))


def test_a_stored_key_with_a_useless_origin_still_loads_and_stays_restricted() -> None:
    assert KeySettings(origins=("wss://a.example",)).origins == ("wss://a.example",)


def test_an_invalid_international_name_is_an_error() -> None:
    with pytest.raises(BadDocument, match=r"p\.toml:2: cors\.origins"):
        loaded("https://bü*.example")
