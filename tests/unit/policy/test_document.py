"""Policy documents: shipped defaults, the operator's over them, faults with file, line and key."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.base.documents import parse
from nodegate.errors import BadDocument
from nodegate.kinds import adapters
from nodegate.kinds.policies import default_document, load_policy
from nodegate.policy.document import kind_of
from nodegate.policy.values import Policy


def loaded(kind: str, text: str) -> Policy:
    return load_policy(kind, parse(text, file="own.toml")).policy


def faults(kind: str, text: str) -> list[str]:
    with pytest.raises(BadDocument) as caught:
        loaded(kind, text)
    return [str(fault) for fault in caught.value.faults]


@pytest.mark.parametrize("kind", adapters())
def test_every_shipped_policy_denies_what_it_does_not_name(kind: str) -> None:
    policy = load_policy(kind).policy
    assert policy.kind == kind
    assert policy.default == "deny"
    assert not policy.budget.bounded


@pytest.mark.parametrize(
    ("kind", "text", "budget"),
    [
        ("iri", "[budget]\nban_after = 5", (None, None)),
        ("iri", "[budget]\nper_10s = 20000", (20_000, None)),
        ("evm", "[budget]\nper_1m = 9", (None, 9)),
        ("http", "[budget]\nper_10s = 9", (9, None)),
    ],
)
def test_an_unset_window_of_a_budget_has_no_limit(
    kind: str, text: str, budget: tuple[int | None, int | None]
) -> None:
    found = loaded(kind, text).budget
    assert (found.per_10s, found.per_1m) == budget


def test_a_key_with_one_window_has_the_other_one_of_everybody() -> None:
    text = (
        f"[budget]\nper_10s = 700\n[keys.a]\nhash = '{'a' * 64}'\nper_1m = 9\n[keys.b]\nhash = '{'b' * 64}'"
    )
    budgets = map(loaded("iri", text).budget_of, "ab")
    assert [(each.per_10s, each.per_1m) for each in budgets] == [(700, 9), (700, None)]


def test_the_case_of_a_kind_does_not_count() -> None:
    assert loaded("iri", "kind = 'IRI'").kind == "iri"


def test_a_kind_of_its_own_starts_from_http() -> None:
    assert load_policy("hornet").policy.form == "rest"
    assert default_document("hornet").data["kind"] == "hornet"


def test_one_line_closes_a_method_and_leaves_the_rest() -> None:
    policy = loaded("iri", "methods.getNodeInfo = { deny = true }")
    assert policy.methods["getNodeInfo"].deny
    assert not policy.methods["getBalances"].deny
    assert policy.methods["getNodeInfo"].timeout == load_policy("iri").policy.methods["getNodeInfo"].timeout


def test_tables_merge_key_by_key_and_lists_replace() -> None:
    policy = loaded("iri", "[methods.getTransactionsToApprove.args.depth]\nmax = 4\n[head]\nhttp = ['post']")
    depth = policy.methods["getTransactionsToApprove"].args["depth"]
    assert (depth.min, depth.max, depth.required) == (1, 4, True)
    assert policy.head.http == ("post",)


def test_an_unknown_key_is_a_fault_with_its_line() -> None:
    assert faults("iri", "\n[methods.getNodeInfo]\ncost = 2\nprice = 3\n") == [
        "own.toml:4: methods.getNodeInfo.price: unknown key"
    ]


def test_every_fault_is_reported_at_once() -> None:
    text = '[methods.a]\nrate = "5/2h"\n[methods.b]\nclass = "slow"\n[client]\ndenied = ["10.0.0.1/8"]\n'
    found = faults("iri", text)
    assert [fault.partition(": ")[0] for fault in found] == ["own.toml:6", "own.toml:2", "own.toml:4"]


def test_a_pattern_engines_read_differently_is_a_fault() -> None:
    found = faults("iri", '[methods.x.args]\na = { pattern = "(a|b)+" }\n')
    assert found[0].startswith("own.toml:2: methods.x.args.a.pattern: ")


def test_rates_count_in_the_two_windows() -> None:
    rate = loaded("iri", '[methods.x]\nrate = ["5/10s", "9/1m"]').methods["x"].rate
    assert (rate.per_10s, rate.per_1m) == (5, 9)
    assert "each once" in faults("iri", '[methods.x]\nrate = ["5/10s", "9/10s"]')[0]


def test_a_document_of_another_kind_is_refused() -> None:
    assert faults("iri", 'kind = "evm"') == ["own.toml:1: kind: this policy is for 'evm', not for 'iri'"]
    with pytest.raises(BadDocument, match="set the kind of node"):
        kind_of(parse("", file="own.toml"))


def test_a_rest_method_needs_a_path() -> None:
    assert "methods.x needs a path" in faults("http", "[methods.x]\ncost = 1")[0]


def test_a_file_is_read_from_its_path(tmp_path: Path) -> None:
    file = tmp_path / "p.toml"
    file.write_text("[methods.getNodeInfo]\ncost = 5\n")
    assert load_policy("iri", file).policy.methods["getNodeInfo"].cost.base == 5
