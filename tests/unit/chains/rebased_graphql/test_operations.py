"""Only a document without queries and mutations counts as a subscription."""

from __future__ import annotations

import pytest

from nodegate.chains.rebased_graphql.operations import is_subscription


@pytest.mark.parametrize(
    "document",
    [
        "subscription{events{__typename}}",
        "# query {\nfragment F on Event { timestamp }, subscription query { events { ...F } }",
        'subscription S($f: Filter = {emittingModule: "} query {"}) @tag(a: {b: 1}) { events(filter: $f) { query } }',
    ],
)
def test_subscriptions(document: str) -> None:
    assert is_subscription(document)


@pytest.mark.parametrize(
    "document",
    [
        "",
        "{ subscription }",
        "query subscription { chainIdentifier }",
        "fragment F on Event { timestamp }",
        "subscription A { events } mutation B { executeTransactionBlock }",
        "subscription A { events } # \r query B { chainIdentifier }",
        'subscription A { events(a: "\\\\") } { chainIdentifier }',
        'subscription A { events(a: "") } query B { object(a: "") }',
        # async-graphql, which IOTA uses, reads these quotes as two strings.
        'subscription A { events } fragment F on Mutation { x(a: ["""a"]) } mutation B { ...F }',
    ],
)
def test_other_documents(document: str) -> None:
    assert not is_subscription(document)
