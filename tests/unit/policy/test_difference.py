"""Describing the differences between two policies."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.base.documents import parse
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.policy.difference import differences, format_price, is_open
from nodegate.policy.values import Method, Policy, Price


def policy(toml: str, kind: str = "iri") -> Policy:
    return load_policy(kind, parse(toml, file="own.toml")).policy


def found_in(toml: str, before: str = "") -> list[tuple[str, str, str]]:
    found = differences(policy(before), policy(toml))
    return [(each.place, each.effect.value, each.text) for each in found]


@pytest.mark.parametrize("kind", adapters())
def test_a_policy_does_not_differ_from_itself(kind: str):
    assert differences(policy("", kind), policy("", kind)) == ()


@pytest.mark.parametrize(
    ("toml", "expected"),
    [
        ("[methods.getTips]\ndeny = true", ("methods.getTips", "closes", "closed, was open")),
        (
            "[methods.attachToTangle]\ndeny = false",
            (
                "methods.attachToTangle",
                "opens",
                "open, was closed (class pow, 500 + 50 per item of trytes units, 2 in 1 min for one client)",
            ),
        ),
        ("[methods.getTips]\ncost = 60", ("methods.getTips", "tightens", "cost: 60 units, was 50 units")),
        ("[methods.getTips]\ncost = 5", ("methods.getTips", "loosens", "cost: 5 units, was 50 units")),
        (
            "[methods.getTips]\ncost = { base = 1, per_item = { x = 2 } }",
            ("methods.getTips", "changes", "cost: 1 + 2 per item of x units, was 50 units"),
        ),
        (
            '[methods.getTips]\nrate = "5/10s"',
            ("methods.getTips", "tightens", "rate for one client: 5 in 10 s, was no limit"),
        ),
        (
            '[methods.getTransactionsToApprove]\nrate = ["30/10s", "20/1m"]',
            (
                "methods.getTransactionsToApprove",
                "changes",
                "rate for one client: 30 in 10 s, 20 in 1 min, was 10 in 10 s, 30 in 1 min",
            ),
        ),
        ("[methods.getTips]\ntimeout = 20", ("methods.getTips", "loosens", "timeout: 20 s, was 10 s")),
        (
            "[methods.getTips]\nconcurrency = 1",
            ("methods.getTips", "changes", "concurrency per node: 1, was as the class heavy"),
        ),
        (
            "[methods.getTransactionsToApprove.args.depth]\nmax = 5",
            (
                "methods.getTransactionsToApprove",
                "changes",
                "argument depth must be an integer from 1 to 5 (required); "
                "was: argument depth must be an integer from 1 to 15 (required)",
            ),
        ),
        (
            "[methods.getTips.args.x]\nforbidden = true",
            ("methods.getTips", "changes", "new rule: argument x is not accepted"),
        ),
        (
            "[budget]\nper_10s = 100",
            (
                "budget",
                "tightens",
                "units for one client: 100 in 10 s, was no limit",
            ),
        ),
        ("[budget]\nban_after = 5", ("budget", "changes", "ban_after: 5, was 100")),
        ("[classes.heavy]\nconcurrency = 9", ("classes.heavy", "changes", "concurrency: 9, was 3")),
        (
            '[client]\ndenied = ["192.0.2.0/24"]',
            ("client", "changes", "denied: 192.0.2.0/24, was none"),
        ),
        (f'[keys.bob]\nhash = "{"a" * 64}"', ("keys.bob", "opens", "a new key")),
    ],
)
def test_one_change_is_one_sentence(toml: str, expected: tuple[str, str, str]):
    assert found_in(toml) == [expected]


@pytest.mark.parametrize(
    ("toml", "text"),
    [
        ("block = '0'", "cached only for the latest block, named by: 0, was nothing"),
        ("state = '0'", "reads the state of the block named by: 0, was nothing"),
        ("blocks = '0'", "reads the block named by: 0, was nothing"),
        ("receipts = '0'", "reads receipts of what is named by: 0, was nothing"),
        ("height = 'number'", "height in the response: number, was none"),
        ("feature = 'Trace'", "only to nodes that offer: Trace, was anything"),
        ("any_of = ['0']", "one of these must be given: 0, was none"),
        ("path = '/x'", "path: /x, was none"),
        ("types = ['application/json']", "content types: application/json, was any"),
        ("without_pow = 'eth_call'", "without proof of work counts as: eth_call, was itself"),
        ("range = { start = '0', end = '1', max = 5 }", "block range: at most 5, was no limit"),
    ],
)
def test_a_methods_new_requirement_is_listed_beside_its_old_one(toml: str, text: str):
    after = policy(f"[methods.eth_chainId]\n{toml}", "evm")
    assert [each.text for each in differences(policy("", "evm"), after)] == [text]


def test_keys_are_compared_without_showing_their_hashes():
    before = f'[keys.bob]\nhash = "{"a" * 64}"\nper_10s = 10'
    found = found_in(f'[keys.bob]\nhash = "{"b" * 64}"\nper_10s = 20\nmethods = ["getTips"]', before)
    assert [text for _, _, text in found] == [
        "key replaced; the old one is no longer accepted",
        "units: 20 in 10 s, was 10 in 10 s",
        "methods: getTips, was none",
    ]
    assert found_in("", before) == [("keys.bob", "closes", "the key is no longer accepted")]


def test_changes_to_a_closed_methods_limits_are_not_listed():
    assert found_in("[methods.attachToTangle]\ncost = 7\ntimeout = 9") == []


def test_a_method_that_is_no_longer_named_is_open_where_the_rest_is_allowed():
    found = found_in('default = "allow"')
    assert ("default", "changes", "unlisted methods: allow, was deny") in found
    assert all(place in {"default", "unlisted"} for place, _, _ in found)


@settings(max_examples=60)
@given(
    changes=st.lists(
        st.sampled_from(
            [
                "[methods.getTips]\ndeny = true",
                "[methods.getTrytes]\ncost = 3",
                "[methods.getBalances]\ntimeout = 3",
                "[body]\nmax_cost = 500",
                "[budget]\nper_1m = 7",
            ]
        ),
        unique=True,
    )
)
def test_the_way_back_has_as_many_differences_and_the_opposite_effects(changes: list[str]):
    there = policy("\n".join(changes))
    base = policy("")
    opposite = {"opens": "closes", "closes": "opens", "loosens": "tightens", "tightens": "loosens"}
    forth = [(each.place, each.effect.value) for each in differences(base, there)]
    back = [(each.place, each.effect.value) for each in differences(there, base)]
    assert len(forth) == len(changes)
    assert [(place, opposite.get(effect, effect)) for place, effect in forth] == back


def test_batches_are_a_matter_only_where_there_are_some():
    toml = '[methods.eth_chainId]\nrate = "5/10s"'
    texts = [each.text for each in differences(policy("", "evm"), policy(toml, "evm"))]
    assert texts == ["rate for one client: 5 in 10 s, was no limit", "allowed in a batch: no, was yes"]


def test_a_price_of_one_is_one_unit():
    assert format_price(Price()) == "1 unit"
    assert format_price(Price(base=2, per_value={"depth": 3}, per_blocks=10)) == (
        "2 + 3 times depth + 1 per 10 blocks units"
    )


def test_an_argument_that_becomes_accepted_is_optional_and_one_that_stays_forbidden_is_unchanged():
    def texts_for(toml: str) -> list[str]:
        closed, rule = (f"[methods.eth_call.args.2]\n{each}" for each in ("forbidden = true", toml))
        return [each.text for each in differences(policy(closed, "evm"), policy(rule, "evm"))]

    assert texts_for("forbidden = false") == ["argument 2 may be given; was: argument 2 is not accepted"]
    assert texts_for('forbidden = true\ntype = "object"') == []


def test_a_method_that_is_not_named_is_as_open_as_all_others():
    assert not is_open(policy(""), "own")
    assert is_open(policy("default = 'allow'"), "own")
    assert not is_open(policy("default = 'allow'\n[unlisted]\ndeny = true"), "own")


def test_changes_for_unlisted_methods_are_listed_only_if_those_are_allowed():
    assert found_in("[unlisted]\ncost = 9") == []
    allowed = "default = 'allow'\n"
    changes = found_in(f"{allowed}[unlisted]\ncost = 9", allowed)
    assert changes == [("unlisted", "tightens", "cost: 9 units, was 1 unit")]


def test_no_setting_of_a_method_changes_unreported():
    """Gives a plain method, for each key in turn, another value from a shipped policy."""
    shipped = [method for kind in adapters() for method in load_policy(kind).policy.methods.values()]
    plain = Method(idempotent=True)
    before = policy("", "evm").model_copy(update={"methods": {"m": plain}})
    changes = {key: value for method in shipped for key, value in method if value != getattr(plain, key)}
    for key, value in changes.items():
        after = before.model_copy(update={"methods": {"m": plain.model_copy(update={key: value})}})
        assert differences(before, after), key


def test_changes_to_the_chain_and_to_a_range_are_reported():
    before = policy("", "evm")
    split = policy("[methods.eth_getLogs.range]\nsplit = 100", "evm")
    assert [each.text.partition(",")[0] for each in differences(before, split)] == ["split: 100"]
    other_chain = before.model_copy(update={"chain": policy("", "rebased").chain})
    assert {each.place for each in differences(before, other_chain)} == {"chain"}
