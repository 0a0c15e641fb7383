"""The rule `haproxy-fixes`, from the output of the package managers to its result."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from nodegate.host.doctor.facts import State
from nodegate.host.doctor.gather import gateway, packages
from nodegate.host.doctor.gather.base import gather
from support.hosts.fakehost import FakeHost
from support.hosts.recordedhost import audited

REPOSITORY = "        500 http://deb.debian.org/debian trixie/main amd64 Packages\n"
POLICY = """\
haproxy:
  Installed: 3.0.11-1
  Candidate: {candidate}
  Version table:
 *** 3.0.11-1 500
{repository}        100 /var/lib/dpkg/status"""
DNF = """\
#!/bin/sh
case "$*" in
    --cacheonly*--upgrades*) echo {upgrade} ;;
    --cacheonly*) echo 3.0.11-1.el10 ;;
esac
"""


@pytest.fixture
def host(fake_host: FakeHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeHost:
    for name in ("_APT_LISTS", "_DNF_LISTS"):
        monkeypatch.setattr(packages, name, str(tmp_path))
    fake_host.prints("haproxy", "HAProxy version 3.0.11-1 2020/01/01 - https://haproxy.org/")
    reports(fake_host, "3.0.11-1", "is old")
    return fake_host


def reports(host: FakeHost, version: str, fault: str | None) -> None:
    host.prints("nodegate", json.dumps({"haproxy": version, "haproxy_fault": fault}))


def with_apt(host: FakeHost, candidate: str, repository: str = REPOSITORY) -> None:
    host.prints("dpkg-query", "haproxy: /usr/sbin/haproxy")
    host.prints("apt-cache", POLICY.format(candidate=candidate, repository=repository))


def state() -> State:
    facts = gather({"versions": gateway.versions, "haproxy_package": packages.haproxy_package}, {})
    return audited(facts)["haproxy-fixes"][0]


@pytest.mark.parametrize(
    ("candidate", "repository", "fresh", "stale"),
    [
        ("3.0.11-1", REPOSITORY, State.PASS, State.UNKNOWN),
        ("3.0.11-1+deb13u1", "", State.FAIL, State.FAIL),
        ("3.0.11-1", "", State.UNKNOWN, State.UNKNOWN),
    ],
    ids=["current", "pending", "unlisted"],
)
def test_a_deb_is_judged_by_apts_lists(
    host: FakeHost, tmp_path: Path, candidate: str, repository: str, fresh: State, stale: State
) -> None:
    with_apt(host, candidate, repository)
    assert state() is fresh
    os.utime(tmp_path, (0, 0))
    assert state() is stale


def test_an_rpm_is_judged_by_dnfs_cache(host: FakeHost) -> None:
    host.prints("rpm", "name=haproxy")
    host.program("dnf", DNF.format(upgrade=""))
    assert state() is State.PASS
    host.program("dnf", DNF.format(upgrade="3.0.11-2.el10"))
    assert state() is State.FAIL
    host.prints("dnf", "no cache", code=1)
    assert state() is State.UNKNOWN


def test_an_unpackaged_build_is_judged_by_its_age(host: FakeHost) -> None:
    host.prints("dpkg-query", "", code=1)
    assert state() is State.FAIL
    reports(host, "3.0.11-1", None)
    assert state() is State.PASS


def test_a_package_that_nodegate_does_not_use_is_ignored(host: FakeHost) -> None:
    with_apt(host, "3.0.11-1")
    reports(host, "2.8.25", "is old")
    assert state() is State.FAIL
