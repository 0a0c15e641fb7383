"""docs/reference/errors.md has every refusal, with the status and the code that are sent."""

from __future__ import annotations

import json
import re
from importlib import resources
from pathlib import Path

from nodegate.common.model.refusals import INTERNAL_ERROR
from nodegate.core.policy.reasons import GATEWAY_RESPONSES, RULES, status_of
from nodegate.haproxy.config import firewall
from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.backend.affinity import BLOCK_UNAVAILABLE
from nodegate.haproxy.config.providers.quotas import PERMANENT_RULES

PAGE = Path(__file__).parents[2] / "docs" / "reference/errors.md"
ROW = re.compile(r"^\| `([a-z0-9-]+)` \| .+ \| (\d+) \| (\d+), (-\d+) \|$", re.MULTILINE)

Sent = tuple[int, int, int]
"""The HTTP status for plain clients and for those of JSON-RPC, and the latter's code."""


def code_of(status: int) -> int:
    """The code that HAProxy gives an error of its own."""
    code: int = json.loads(error_responses.body(error_responses.Style.JSON_RPC, status, ""))["error"]["code"]
    return code


def sent() -> dict[str, Sent]:
    """What is sent for each rule."""
    by_nodes = {
        name: (status, status, code_of(status))
        for status, text in error_responses.NODE_ERROR_RULES.items()
        for name in re.findall(r"[a-z][a-z-]+", text.replace("nbsrv", "").replace("iif", ""))
    }
    by_gateway = {
        rule: (answer.status, answer.status, code_of(answer.status))
        for rule, answer in GATEWAY_RESPONSES.items()
    }
    by_guard = {
        name: (status_of(name, "command"), status_of(name, "jsonrpc"), rule.code)
        for name, rule in RULES.items()
    }
    by_service = {
        rule: (status, status, code) for rule, (status, code, _) in error_responses.LARGE_BODY_ERRORS.items()
    }
    by_routing = {BLOCK_UNAVAILABLE: (200, 200, INTERNAL_ERROR)}
    return by_nodes | by_gateway | by_guard | by_service | by_routing


def test_the_page_has_each_rule_once_with_the_status_and_the_code_that_are_sent() -> None:
    rows = ROW.findall(PAGE.read_text("utf-8"))
    documented = {rule: (int(plain), int(rpc), int(code)) for rule, plain, rpc, code in rows}
    assert len(rows) == len(documented)
    assert documented == sent()


def test_the_page_has_each_rule_about_providers_with_its_code() -> None:
    program = resources.files(firewall).joinpath("provider_terms.lua").read_text("utf-8")
    codes = dict(re.findall(r'^  \["(provider-[a-z]+)"\] = \{ (-\d+),', program, re.MULTILINE))
    rows = re.findall(
        r"^\| `(provider-[a-z]+)` \| .+ \| (\d+), (-\d+) \|$", PAGE.read_text("utf-8"), re.MULTILINE
    )
    assert {rule: code for rule, _, code in rows} == codes
    assert {rule for rule, status, _ in rows if status == "200"} == {*PERMANENT_RULES}
