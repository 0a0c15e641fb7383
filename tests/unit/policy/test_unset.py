"""Removing shipped rules."""

import pytest

from nodegate.base.documents import parse
from nodegate.errors import BadDocument
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request

OPEN = '[methods.debug_traceCall.args]\nunset = ["2.tracer"]\n"2.tracer" = { type = "any" }\n'
CALL = rb'{"jsonrpc":"2.0","id":1,"method":"debug_traceCall","params":[{},"latest",{"tracer":"{\n fault() {}}"}]}'


def decision(toml: str) -> dict[str, object]:
    request = GuardRequest(
        method="POST", target=b"/", headers=[("Content-Type", b"application/json")], body=CALL
    )
    return validate_request(load_policy("evm", parse(toml, file="own.toml")).policy, request).document()


def test_a_javascript_tracer_is_refused_as_such_until_its_rule_is_unset() -> None:
    assert "JavaScript programs are not allowed" in str(decision("")["reason"])
    assert decision(OPEN)["verdict"] != "refuse"


def test_unsetting_an_unknown_key_is_an_error_with_its_line() -> None:
    with pytest.raises(BadDocument, match=r"own\.toml:2.*no '2\.traser'"):
        decision(OPEN.replace('["2.tracer"]', '["2.traser"]'))
