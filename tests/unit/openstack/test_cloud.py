"""Credentials that cannot be read, or cannot be meant so."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.errors import Malformed, NodegateError, NotFound, Refused, Unavailable
from nodegate.openstack.cloud import connect, log_in, translate_errors

keystone = pytest.importorskip("keystoneauth1.exceptions")
sdk = pytest.importorskip("openstack.exceptions")

CLOUDS = "clouds:\n  mine:\n    auth: {auth_url: 'http://127.0.0.1:1/v3', username: u, password: p}\n"


@pytest.mark.parametrize(
    ("text", "encoding", "words"),
    [(CLOUDS, "utf-16", "'utf-8' codec"), (CLOUDS.replace("  mine", "\tmine"), "utf-8", "line 2")],
)
def test_a_clouds_yaml_that_openstacksdk_goes_on_without_is_named_with_the_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, encoding: str, words: str
) -> None:
    file = tmp_path / "clouds.yaml"
    file.write_text(text, encoding)
    monkeypatch.setenv("OS_CLIENT_CONFIG_FILE", str(file))
    with pytest.raises(NotFound, match="mine was not found") as caught:
        connect("mine")
    assert str(file) in str(caught.value)
    assert words in str(caught.value)


@pytest.mark.filterwarnings("ignore:Support for InfluxDB")
@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"OS_PASSWORD": None}, r"no credentials: password missing \(OS_PASSWORD"),
        ({"OS_AUTH_URL": None}, r"no credentials: auth-url missing \(OS_AUTH_URL"),
        ({"OS_AUTH_URL": "127.0.0.1:5000"}, "does not begin with http:// or https://"),
        (
            {"OS_REGION_NAME": '"one"', "OS_PASSWORD": '"p"'},
            "quotation marks, .*: OS_PASSWORD, OS_REGION_NAME",
        ),
        ({"OS_PASSWORD": "p\r", "OS_USERNAME": "u\r"}, "OS_PASSWORD, OS_USERNAME end with a carriage return"),
    ],
)
def test_a_variable_that_is_missing_or_wrong_is_named_in_one_sentence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, changes: dict[str, str | None], words: str
) -> None:
    good = {
        "OS_AUTH_URL": "http://127.0.0.1:1/v3",
        "OS_USERNAME": "u",
        "OS_PASSWORD": "p",
        "OS_PROJECT_NAME": "x",
    }
    monkeypatch.chdir(tmp_path)
    for name, value in {**good, **changes}.items():
        if value is None:
            monkeypatch.delenv(name, raising=False)
        else:
            monkeypatch.setenv(name, value)
    with pytest.raises(Refused, match=words) as caught, translate_errors():
        log_in(connect(None))
    assert "\n" not in str(caught.value)


def test_variables_are_checked_only_where_they_count() -> None:
    quoted = {"OS_REGION_NAME": "'one'"}
    for cloud, environ in ((None, quoted), ("mine", {**quoted, "OS_CLOUD": "mine"})):
        with pytest.raises(Refused, match="remove the quotation marks"):
            connect(cloud, environ)
    with pytest.raises(NotFound, match="cloud 'other'"):
        connect("other", {**quoted, "OS_CLOUD": "mine"})


def test_a_region_that_the_cloud_lacks_is_named_with_those_it_has() -> None:
    points = {
        "compute": [SimpleNamespace(region_name="two"), SimpleNamespace(region_name=None)],
        "network": [SimpleNamespace(region_name="one")],
    }

    def logged_in(wanted: str | None, catalog: Any) -> None:
        access = SimpleNamespace(service_catalog=SimpleNamespace(get_endpoints_data=lambda: catalog))
        auth = SimpleNamespace(get_access=lambda session: access)
        session = SimpleNamespace(get_token=lambda: "token", auth=auth)
        log_in(SimpleNamespace(session=session, config=SimpleNamespace(get_region_name=lambda: wanted)))  # type: ignore[arg-type]

    for wanted, catalog in (("one", points), (None, points), ("three", {})):
        logged_in(wanted, catalog)
    with pytest.raises(NotFound, match=r"no region 'three' \(OS_REGION_NAME\); it has one, two"):
        logged_in("three", points)


def test_library_exceptions_are_translated_into_nodegates_errors(monkeypatch: pytest.MonkeyPatch) -> None:
    refused = "Unable to connect to http://x: HTTPConnectionPool(host='x'): [Errno 111] Connection refused'))"
    cases: tuple[tuple[Exception, type[NodegateError], str], ...] = (
        (keystone.Unauthorized("who?"), Refused, "the cloud does not accept these credentials: who?"),
        (sdk.ForbiddenException("no"), Refused, "these credentials may not do that: no"),
        (keystone.ConnectFailure(refused), Unavailable, "Unable to connect to http://x (Connection refused)"),
        (keystone.ConnectFailure("to http://x: HTTP insides"), Unavailable, "does not respond: to http://x"),
        (sdk.NotFoundException("no port"), NotFound, "no port"),
        (sdk.HttpException("busy"), Unavailable, "the cloud returned an error: busy"),
        (sdk.SDKException("odd"), Malformed, "the cloud cannot be used: odd"),
        (Exception("username is a required attribute"), Refused, "username missing (OS_USERNAME, or auth"),
    )
    for error, kind, words in cases:
        with pytest.raises(kind) as raised, translate_errors():
            raise error
        assert words in str(raised.value)
        assert "quotation marks" not in str(raised.value)
    monkeypatch.setenv("OS_PASSWORD", '"secret"')
    with pytest.raises(Refused, match="OS_PASSWORD has quotation marks"), translate_errors():
        raise keystone.Unauthorized("who?")
    with pytest.raises(ValueError, match="ours"), translate_errors():
        raise ValueError("ours")
