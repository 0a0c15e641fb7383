"""What is typed of a node, as values."""

from __future__ import annotations

import pytest

from nodegate.cli.nodes.values import format_value, parse_headers, parse_options
from nodegate.errors import BadDocument


def test_options_are_parsed_as_integers_booleans_or_strings() -> None:
    words = ["path=/a=b", "lag=3", "version=1.10", "build=007", "strict=true", "name=", "off=false"]
    assert parse_options(words) == {
        "path": "/a=b",
        "lag": 3,
        "version": "1.10",
        "build": "007",
        "strict": True,
        "name": "",
        "off": False,
    }
    for odd in ("path", "=x"):
        with pytest.raises(BadDocument, match="write KEY=VALUE"):
            parse_options([odd])


def test_a_header_without_a_colon_is_refused_and_not_quoted() -> None:
    assert parse_headers(["A:b", "C : d:e "]) == {"A": "b", "C": "d:e"}
    with pytest.raises(BadDocument, match="write 'NAME: VALUE'") as refused:
        parse_headers(["secret"])
    assert "secret" not in str(refused.value)


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("headers", {"Authorization": "secret", "B": "c"}, "Authorization, B"),
        ("key", "secret", "as given"),
        ("key", "env:KEY", "env:KEY"),
        ("weight", 7, "7"),
    ],
)
def test_secrets_are_not_shown_but_where_they_are(name: str, value: object, text: str) -> None:
    assert format_value(name, value) == text
