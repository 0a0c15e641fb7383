"""Booleans and numbers in node lists, as spreadsheets write them."""

from __future__ import annotations

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.errors import BadDocument
from nodegate.model import Intent
from nodegate.nodes.records.lists.cells import parse_cells
from nodegate.nodes.records.lists.read import read_list


def node_with(column, cell):
    (node,) = read_list(f'url;{column}\nhttp://192.0.2.1:8545;"{cell}"\n', "nodes.csv", kind="evm").nodes
    return node


@pytest.mark.parametrize(
    ("column", "cell", "intent"),
    [
        *(("disabled", cell, Intent.DRAIN) for cell in ("x", "X", "WAHR", "VRAI", "yes", "1.0", "✓")),
        *(("disabled", cell, Intent.SERVE) for cell in ("", "FALSCH", "no", "0")),
        *(("Enabled", cell, Intent.DRAIN) for cell in ("false", "FALSCH", "0")),
        *(("Enabled", cell, Intent.SERVE) for cell in ("", "true", "ja")),
    ],
)
def test_a_disabled_node_is_drained(column, cell, intent):
    assert node_with(column, cell).intent is intent


def test_the_other_booleans_are_parsed_alike():
    assert node_with("tls_verify", "FALSCH").tls_verify is False
    (node,) = read_list("host;port;tls\n192.0.2.1;8545;x\n", "nodes.csv", kind="evm").nodes
    assert node.url == "https://192.0.2.1:8545"


@pytest.mark.parametrize(
    "cell",
    [
        "100000",
        "100000.0",
        "100000,00",
        "100,000",
        "100 000",
        "100\u202f000",
        "100'000",
        "1E+05",
        "100.000,0",
    ],
)
def test_a_quota_is_parsed_in_any_notation(cell):
    assert node_with("requests_per_day", cell).provider.requests_per_day == 100_000


@given(st.integers(10**6, 10**15), st.sampled_from(",. '"))
def test_a_number_with_several_groups_is_never_ambiguous(number, separator):
    assert parse_cells({"maxconn": f"{number:,}".replace(",", separator)}) == ({"maxconn": number}, {})


@given(st.sampled_from(["price", "disabled", "max_batch"]), st.text() | st.text("0123456789.,eE+ $"))
def test_any_cell_is_parsed_or_reported(column, cell):
    cells, errors = parse_cells({column: cell})
    assert not errors or cells == {column: cell}


@pytest.mark.parametrize(
    ("cell", "price", "currency"),
    [
        ("12,5", "12.5", ""),
        ("$12.50", "12.5", "$"),
        ("12,50 €", "12.5", "€"),
        ("EUR 1.200,5", "1200.5", "EUR"),
        ("0,125", "0.125", ""),
        ("1.250", "1.25", ""),
    ],
)
def test_a_price_is_parsed_with_its_currency(cell, price, currency):
    provider = node_with("price", cell).provider
    assert (provider.price, provider.currency) == (Decimal(price), currency)


@pytest.mark.parametrize(
    ("column", "cell", "message"),
    [
        ("disabled", "soon", "write true or false, not 'soon'"),
        ("enabled", "x", "'x' is ambiguous"),
        ("requests_per_day", "100.000", "'100.000' is ambiguous: write 100 or 100000"),
        ("requests_per_day", "12,5", "write a whole number"),
        ("price", "1,250", "'1,250' is ambiguous: write 1.25 or 1250"),
        ("price", "49/month", "write the price of 1,000,000 calls"),
    ],
)
def test_an_unclear_cell_is_an_error_with_its_line_and_column(column, cell, message):
    with pytest.raises(BadDocument) as caught:
        node_with(column, cell)
    (fault,) = caught.value.faults
    assert (fault.file, fault.line, fault.key) == ("nodes.csv", 2, f"nodes[0].{column}")
    assert fault.message.startswith(message)
