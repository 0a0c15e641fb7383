"""Routing tags: the grammar, the options, and that nothing in a tag can do harm."""

from __future__ import annotations

import math
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.model.routes import Redirect, RouteActions
from nodegate.nodes.fabio import options
from nodegate.nodes.fabio.tags import Tag, is_routing, other_tags, parse, split_options

PREFIX = "urlprefix-"


def good(tag: str, **more: Any) -> Tag:
    parsed = parse(tag, prefix=PREFIX, datacenter="dc1", **more)
    assert isinstance(parsed, Tag), parsed
    return parsed


def bad(tag: str, **more: Any) -> str:
    parsed = parse(tag, prefix=PREFIX, datacenter="dc1", **more)
    assert isinstance(parsed, str), parsed
    return parsed


@pytest.mark.parametrize(
    ("tag", "host", "path"),
    [
        ("urlprefix-/", "", "/"),
        ("urlprefix-/Foo", "", "/Foo"),
        ("urlprefix- /foo", "", "/foo"),
        ("  urlprefix-/foo  ", "", "/foo"),
        ("\turlprefix-\t/foo\t", "", "/foo"),
        ("urlprefix-Abc.COM/Foo", "abc.com", "/Foo"),
        ("urlprefix-abc.com", "abc.com", "/"),
        ("urlprefix-abc.com:8080", "abc.com:8080", "/"),
        ("urlprefix-abc.com:8080/x", "abc.com:8080", "/x"),
        ("urlprefix-*.abc.com/", "*.abc.com", "/"),
        ("urlprefix-/p[x", "", "/p[x"),
        ("urlprefix-$DC.abc.com/", "dc1.abc.com", "/"),
        ("urlprefix-${DC}.abc.com/", "dc1.abc.com", "/"),
        ("urlprefix-/a/$DC/b", "", "/a/dc1/b"),
        ("urlprefix-/a$other/b", "", "/a/b"),
        ("urlprefix-/a${path}b", "", "/ab"),
    ],
)
def test_host_and_path(tag: str, host: str, path: str) -> None:
    parsed = good(tag)
    assert (parsed.host, parsed.path) == (host, path)


@pytest.mark.parametrize(
    ("tag", "words"),
    [
        ("urlprefix-", "neither host nor path"),
        ("urlprefix-   ", "neither host nor path"),
        ("urlprefix-:1234", "TCP"),
        ("urlprefix-:1234 proto=tcp", "TCP"),
        ("urlprefix-[/bad", "[ without its ]"),
        ("urlprefix-{a,b/x", "{ without its }"),
        ("urlprefix-a}/x", "} without its {"),
        ("urlprefix-a]/x", "] without its ["),
        ("urlprefix-[z-a].com/x", "range"),
        ("urlprefix-[!].com/x", "empty [ ]"),
        ("urlprefix-/ü", "ASCII"),
        ("urlprefix-/x weight=abc", "not a number"),
        ("urlprefix-/x weight=30%", "not a number"),
        ("urlprefix-/x weight=", "not a number"),
        ("urlprefix-/x proto=tcp", "not supported"),
        ("urlprefix-/x proto=grpcs", "not supported"),
        ("urlprefix-/x proto=gopher", "is unknown"),
        ("urlprefix-/x pxyproto=true", "not supported"),
        ("urlprefix-/x grpcservername=a", "not supported"),
        ("urlprefix-/x strip=foo", "begins with a slash"),
        ("urlprefix-/x strip=/" + "a" * 127, "longer than 127"),
        ('urlprefix-/x host="x"', "not a host name"),
        ("urlprefix-/x redirect=301", "not CODE,URL"),
        ("urlprefix-/x redirect=200,http://a.com", "not CODE,URL"),
        ("urlprefix-/x redirect=301,javascript:alert(1)", "no URL"),
        ("urlprefix-/x redirect=301,http://a.com/$path/$path", "more than once"),
    ],
)
def test_an_unusable_tag_is_rejected_with_the_reason(tag: str, words: str) -> None:
    assert words in bad(tag)


@pytest.mark.parametrize(
    ("value", "weight"),
    [
        ("0.2", 0.2),
        (".5", 0.5),
        ("1e-1", 0.1),
        ("0", 0),
        ("-1", 0),
        ("NaN", 0),
        ("1234", 1234),
        ("+Inf", 1e6),
    ],
)
def test_weights(value: str, weight: float) -> None:
    assert good(f"urlprefix-/x weight={value}").options.weight == weight


def test_options_are_split_at_white_space_and_the_last_one_counts() -> None:
    parsed = good("urlprefix-/x   strip=/a\tstrip=/b  prepend=/c flag")
    assert parsed.text == "strip=/a strip=/b prepend=/c flag"
    assert parsed.options.treatment == RouteActions(strip="/b", prepend="/c")
    assert parsed.warnings == ("the option 'flag' is unknown and has no effect",)


def test_each_option_means_what_the_table_says() -> None:
    meaning = good(
        "urlprefix-/x proto=https tlsskipverify=true host=in.example:8443 auth=staff register=alias deny=ip:10.0.0.1"
    ).options
    assert (meaning.https, meaning.verify, meaning.registers) == (True, False, "alias")
    assert meaning.treatment == RouteActions(host="in.example:8443", auth="staff", deny=("10.0.0.1/32",))
    assert good("urlprefix-/x host=dst").options.treatment.host == options.UPSTREAM
    assert good("urlprefix-/x redirect=302,https://$host/a$path").options.treatment.redirect == Redirect(
        code=302, url="https://$host/a$path"
    )
    assert good("urlprefix-/x proto=http strip= prepend= host=").options == options.TagOptions()


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize(
    "rule",
    ["allow=ip:300.0.0.0/8", "allow=10.0.0.0/8", "deny=", "deny=ip:", "allow=ip:10.0.0.0/8,nonsense",
     "allow=ip:10.0.0.0/8 deny=ip:10.0.0.0/8", "auth="],
)  # fmt: skip
def test_a_wrong_access_rule_closes_the_route(rule: str, strict: bool) -> None:
    parsed = good(f"urlprefix-/x {rule}", strict=strict)
    treatment = parsed.options.treatment
    assert treatment.closed
    assert (treatment.allow, treatment.deny) == ((), ())
    assert any("closed for everybody" in remark for remark in parsed.warnings)


def test_a_redirect_that_cannot_be_understood_is_proxied_only_when_strict() -> None:
    assert "redirect" in bad("urlprefix-/x redirect=what")
    parsed = good("urlprefix-/x redirect=what strip=/x", strict=True)
    assert parsed.options.treatment == RouteActions(strip="/x")
    assert "proxied" in parsed.warnings[0]


def test_tags_are_classified_after_trimming() -> None:
    tags = [" urlprefix-/x", "a", " b ", "urlprefix-/y weight=1", ""]
    assert [is_routing(tag, PREFIX) for tag in tags] == [True, False, False, True, False]
    assert other_tags(tags, PREFIX) == ("a", "b")


def test_globs_do_not_count_where_they_are_switched_off() -> None:
    assert good("urlprefix-[/bad", glob_hosts=False).host == "["
    assert "[ without its ]" in bad("urlprefix-/p[x", glob_paths=True)


_words = st.one_of(
    st.text(max_size=12),
    st.sampled_from(
        [
            "weight=",
            "strip=/",
            "allow=ip:",
            "deny=ip:::/0",
            "redirect=301,",
            "host=",
            "proto=",
            "auth=",
            "[",
            "{",
            "$",
            "%",
            "\\",
        ]
    ),
)


@settings(max_examples=200)
@given(st.lists(_words, max_size=6).map(" ".join), st.booleans(), st.booleans(), st.booleans())
def test_no_tag_whatever_it_is_raises_or_opens_what_it_wanted_closed(
    text: str, strict: bool, glob_hosts: bool, glob_paths: bool
) -> None:
    tag = parse(PREFIX + text, prefix=PREFIX, strict=strict, glob_hosts=glob_hosts, glob_paths=glob_paths)
    if isinstance(tag, str):
        assert tag
        return
    options = split_options(tag.text.split())
    treatment = tag.options.treatment
    assert tag.path.startswith("/")
    assert tag.host == tag.host.lower()
    assert (tag.host + tag.path).isascii()
    assert 0 <= tag.options.weight < math.inf
    if {"allow", "deny"} & options.keys():
        assert treatment.closed or treatment.allow or treatment.deny
    if "auth" in options:
        assert treatment.closed or treatment.auth


def test_a_path_that_is_cut_has_a_bound_and_a_redirect_names_path_and_host_once() -> None:
    assert good(f"urlprefix-/ strip=/{'x' * 126}").options.treatment.strip == f"/{'x' * 126}"
    assert "strip is longer than 127 characters" in bad(f"urlprefix-/ strip=/{'x' * 127}")
    assert good("urlprefix-/ redirect=301,http://$host/$path").options.treatment.redirect is not None
    for url in ("http://$host$host/", "/$path$path"):
        assert "more than once" in bad(f"urlprefix-/ redirect=301,{url}")


def test_options_without_a_value_are_ignored_and_invalid_ones_are_dropped_with_a_warning() -> None:
    assert good("urlprefix-/ proto= strip= prepend= host= tlsskipverify=").options == options.TagOptions()
    odd = good("urlprefix-/ tlsskipverify=maybe register=a.b colour=red")
    assert (odd.options, len(odd.warnings)) == (options.TagOptions(), 3)


@pytest.mark.parametrize("host", ["#a.com", "!a.com", "~a.com", 'a".com'])
def test_a_host_with_a_reserved_character_is_invalid(host: str) -> None:
    assert bad(f"urlprefix-{host}/") == f"{host!r} is not a host name"
