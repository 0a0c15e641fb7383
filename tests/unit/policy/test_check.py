"""Findings: what cannot be met, contradicts, hides another rule, or leaves a door open."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.base.documents import parse
from nodegate.errors import BadDocument
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.policy.check import Level, check, require_valid
from nodegate.policy.values import Budget

HASH = "a" * 64

ERRORS = [
    (
        "iri",
        "[methods.x.args]\na = { required = true, forbidden = true }",
        "methods.x.args.a",
        "could never be called",
    ),
    (
        "iri",
        "[methods.x.args]\na = { type = 'integer', min = 3, max = 2 }",
        "methods.x.args.a.min",
        "is greater than max",
    ),
    (
        "iri",
        "[methods.x.args]\na = { type = 'string', max = 2 }",
        "methods.x.args.a.type",
        "need type integer",
    ),
    (
        "iri",
        "[methods.x.args]\na = { type = 'string', max_items = 2 }",
        "methods.x.args.a.type",
        "type array",
    ),
    ("iri", "[methods.x.args]\na = { type = 'integer', pattern = 'a' }", "methods.x.args.a.type", "a string"),
    ("iri", "[methods.addNeighbors]\ndeny = false", "methods.addNeighbors", "an admin method is open"),
    ("iri", "[methods.x]\nclass = 'pow'\nconcurrency = 1", "methods.x.rate_overall", "all clients together"),
    ("iri", "[methods.x]\ncost = 99999", "methods.x.cost", "never allowed"),
    ("iri", "[budget]\nper_10s = 100", "methods.getTransactionsToApprove.cost", "the budget of 100"),
    ("iri", "[client]\ntrusted_proxies = ['0.0.0.0/0']", "client.trusted_proxies", "every client"),
    ("iri", "[client]\ntrusted = ['::/0']", "client.trusted", "everybody"),
    (
        "iri",
        "[methods.x.args]\na = { type = 'string', fields = ['b'] }",
        "methods.x.args.a.type",
        "type object",
    ),
    ("beacon", "[client]\nlocal = ['0.0.0.0/0']", "client.local", "everybody"),
    (
        "iri",
        "[client]\ndenied = ['10.0.0.0/8']\ntrusted = ['10.0.0.0/8']",
        "client.trusted",
        "in denied already",
    ),
    ("iri", f"[keys.a]\nhash = '{HASH}'\n[keys.b]\nhash = '{HASH}'", "keys.b.hash", "the same key as a"),
    ("iri", "[cors]\norigins = ['https://a.example https://b.example']", "cors.origins", "has a space"),
    ("iri", "[head]\nuser_agents_denied = ['*']", "head.user_agents_denied", "everybody"),
    (
        "http",
        "[methods.a]\npath = '/api/**'\n[methods.b]\npath = '/api/{x}'",
        "methods.b.path",
        "never reached: a",
    ),
    (
        "http",
        "[methods.a]\npath = '/api/{x}'\n[methods.b]\npath = '/api/{x:[0-9]+}'",
        "methods.b.path",
        "never reached: a",
    ),
]

SOUND = [
    ("iri", "[methods.x.args]\na = { type = 'integer', min = 3, max = 3 }"),
    ("http", "[budget]\nper_10s = 5\n[methods.a]\npath = '/a'\ncost = 5"),
    ("http", "[methods.a]\npath = '/api/{x:[0-9]+}'\n[methods.b]\npath = '/api/{x}'"),
    ("http", "[methods.a]\npath = '/api/{x}'\n[methods.b]\npath = '/api/{x}/more'"),
    ("http", "[methods.a]\npath = '/api/{x}/more'\n[methods.b]\npath = '/api/**'"),
    ("http", "[methods.a]\npath = '/api/{x}'\n[methods.b]\npath = '/other/{x}'"),
]

WARNINGS = [
    ("iri", "[client]\nkey_required = true", "client.key_required", "nodegate keys add"),
    (
        "iri",
        "[methods.broadcastTransactions]\ncache = 1",
        "methods.broadcastTransactions.cache",
        "only reads",
    ),
    (
        "evm",
        "[methods.eth_getBlockByNumber]\nblock = '2'",
        "methods.eth_getBlockByNumber.block",
        "no rule for",
    ),
    (
        "evm",
        "[methods.eth_call.args.2]\nforbidden = true\ntype = 'object'",
        "methods.eth_call.args.2",
        "forbidden = false allows it",
    ),
    ("iri", "default = 'allow'", "default", "unlisted methods are allowed"),
    ("iri", "[methods.x.args]\na = { type = 'array' }", "methods.x.args.a", "no max_items"),
    ("iri", "[methods.GetNodeInfo]\ncost = 1", "methods.GetNodeInfo", "only by case"),
    ("iri", f"[keys.a]\nhash = '{HASH}'\nmethods = ['nope']", "keys.a.methods", "is not served"),
    ("iri", "[head]\nwebsocket = true", "head.websocket", "bypass the guard"),
    ("evm", "[methods.x]\nrate = '5/1m'\nbatch = true", "methods.x.batch", "counts once"),
    ("iri", "[methods.x]\ncost = 0", "methods.x.cost", "may cost nothing"),
    *(
        (
            "iri",
            f"[methods.x]\ncost = {{ per_value = {{ a = 2 }} }}\n[methods.x.args]\n{rule}",
            "methods.x.cost.per_value.a",
            "may be a non-numeric value",
        )
        for rule in ("a = {}", "a = { type = 'string' }", "a = { type = 'block', max = 5 }", "b = {}")
    ),
    ("evm", "[methods.x]\nrate = '5/1m'\nrate_overall = '3/1m'", "methods.x.rate", "never reached"),
]


@pytest.mark.parametrize("kind", adapters())
def test_a_shipped_policy_has_no_findings(kind: str) -> None:
    assert check(load_policy(kind)) == ()


@pytest.mark.parametrize(
    ("level", "kind", "text", "key", "words"),
    [(Level.ERROR, *case) for case in ERRORS] + [(Level.WARNING, *case) for case in WARNINGS],
)
def test_a_finding_names_level_key_and_line(level: Level, kind: str, text: str, key: str, words: str) -> None:
    found = check(load_policy(kind, parse(text, file="own.toml")))
    matching = [each for each in found if each.key == key and words in each.message]
    assert [each.level for each in matching] == [level], [str(each) for each in found]
    assert matching[0].line is not None


@pytest.mark.parametrize(("kind", "text"), SOUND)
def test_a_policy_at_the_limit_has_no_finding(kind: str, text: str) -> None:
    assert check(load_policy(kind, parse(text, file="own.toml"))) == ()


def test_a_policy_with_one_budget_can_be_checked() -> None:
    loaded = load_policy("iri")
    one = loaded.policy.model_copy(update={"budget": Budget(per_1m=18_000)})
    assert check(replace(loaded, policy=one)) == ()


def test_errors_stop_and_warnings_do_not() -> None:
    assert len(require_valid(load_policy("iri", parse("default = 'allow'", file="own.toml")))) == 1
    with pytest.raises(BadDocument, match="admin method is open"):
        require_valid(load_policy("iri", parse("[methods.addNeighbors]\ndeny = false", file="own.toml")))


def test_an_admin_method_may_be_open_to_the_keys_that_name_it() -> None:
    text = f"""
[client]
key_required = true
[keys.ops]
hash = "{HASH}"
methods = ["getNeighbors"]
[methods.getNeighbors]
deny = false
"""
    assert check(load_policy("iri", parse(text, file="own.toml"))) == ()


@pytest.mark.parametrize("rule", ["type = 'integer'", "type = 'quantity'", "max = 1024", "min = 0"])
def test_a_price_by_value_is_sound_where_only_numbers_are_let_through(rule: str) -> None:
    text = f"[methods.x]\ncost = {{ per_value = {{ a = 2 }} }}\n[methods.x.args]\na = {{ {rule} }}"
    assert check(load_policy("iri", parse(text, file="own.toml"))) == ()
