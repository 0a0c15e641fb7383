from __future__ import annotations

import pytest

from nodegate.base.text.suggestions import did_you_mean
from nodegate.settings.checks import checked_address, checked_url


@pytest.mark.parametrize(
    ("typed", "answer"),
    [
        ("NODE-1", "; did you mean 'node-1'?"),
        ("nod-1", "; did you mean 'node-1'?"),
        ("spare", "; did you mean 'Spare'?"),
        ("xyz", ""),
        ("nope", ""),
        ("node-2", ""),
        ("ndoe-1", "; did you mean 'node-1'?"),
        ("", ""),
    ],
)
def test_the_name_that_is_spelt_most_alike_is_offered_in_whatever_case(typed: str, answer: str) -> None:
    assert did_you_mean(typed, ["node-1", "Spare"]) == answer


def test_suggestions_distinguish_names_that_differ_only_in_case() -> None:
    assert did_you_mean("eu-10", ["eu-1", "EU-1"]) == "; did you mean 'eu-1'?"


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("http:/192.0.2.1:14265", "http://192.0.2.1:14265"),
        ("http//node.example", "http://node.example"),
        ("htps://node.example/api", "https://node.example/api"),
        ("http:\\\\node.example", "http://node.example"),
        ("192.0.2.1:14265", "http://192.0.2.1:14265"),
        ("ftp://node.example", None),
        ("node.example", None),
    ],
)
def test_a_url_with_a_mistyped_scheme_is_answered_with_the_right_one(typed: str, meant: str | None) -> None:
    with pytest.raises(ValueError, match="is not a URL") as caught:
        checked_url(typed)
    assert str(caught.value).endswith(f"; did you mean {meant!r}?") is (meant is not None)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("0.0.0.0", "0.0.0.0:14267"),
        ("8080", "*:8080"),
        (":8080", "*:8080"),
        ("http://[::1]:80/", "[::1]:80"),
        ("node.example:x", None),
        ("99999", None),
    ],
)
def test_an_address_without_host_or_port_is_answered_with_a_whole_one(typed: str, meant: str | None) -> None:
    with pytest.raises(ValueError, match="is not HOST:PORT") as caught:
        checked_address(typed, "*:14267")
    assert str(caught.value).endswith(f"; did you mean {meant!r}?") is (meant is not None)
