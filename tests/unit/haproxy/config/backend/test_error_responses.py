from __future__ import annotations

import json

import pytest

from nodegate.haproxy.config.backend.error_responses import default_errors, http_errors, style_of
from nodegate.haproxy.contract.errors import Style, body
from nodegate.model import Traffic


@pytest.mark.parametrize(
    ("key", "style"), [(None, Style.PLAIN), ("command", Style.PLAIN), ("method", Style.JSON_RPC)]
)
def test_clients_get_the_form_of_their_kind(key: str | None, style: Style) -> None:
    assert style_of(Traffic(method_key=key)) is style


def test_grpc_clients_call_again_only_where_no_node_took_the_call_or_one_was_lost() -> None:
    codes = {line[2]: line[line.index("grpc-status") + 1] for line in http_errors(Style.GRPC, pool="x")}
    assert [status for status, code in codes.items() if code == "14"] == ["502"]
    assert codes["503"] == "%[nbsrv,iif(8,14)]"
    assert style_of(Traffic(http2=True, grpc=True)) is Style.GRPC


@pytest.mark.parametrize("style", [Style.PLAIN, Style.JSON_RPC])
def test_every_error_is_json_that_says_what_is_wrong(style: Style) -> None:
    for line in (*default_errors(), *http_errors(style)):
        value = json.loads(line[line.index("string") + 1])
        text = value["error"] if isinstance(value["error"], str) else value["error"]["message"]
        assert isinstance(text, str)
        assert text
        assert line[line.index("content-type") + 1] == "application/json"


def test_errors_of_nodes_name_the_pool_and_the_others_do_not_repeat_the_defaults() -> None:
    lines = http_errors(Style.PLAIN, pool="x")
    assert [line[2] for line in lines] == ["502", "503", "504"]
    assert all("pool x: " in line[line.index("string") + 1] for line in lines)


def test_only_transient_errors_have_retry_after() -> None:
    lines = {line[2]: line for line in default_errors()}
    assert "Retry-After" in lines["503"]
    assert "Retry-After" not in lines["404"]


def test_errors_without_a_pool_suit_the_beacon_api_only_where_the_gateway_serves_it() -> None:
    for traffic, fields in (
        ([Traffic()], set()),
        ([Traffic(), Traffic(coded_style=True)], {"code", "message"}),
    ):
        for line in default_errors(traffic):
            assert json.loads(line[line.index("string") + 1]).keys() == {"error", *fields}


def test_json_rpc_errors_have_a_code() -> None:
    assert json.loads(body(Style.JSON_RPC, 429, "slow down")) == {
        "jsonrpc": "2.0",
        "id": None,
        "error": {"code": -32005, "message": "slow down"},
    }
