"""The HAProxies that people have: the one that comes with nodegate, and Debian's."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest

from nodegate.haproxy.runtime.binary import bundled_path
from support.packages.debianpackages import unpacked

VERSIONS = {"wheel": "2.8", "debian-13": "3.0"}

NEWER_VERSIONS = {"debian-testing": "3.2", "debian-experimental": "3.4"}
"""These suites move on, so CI's core does not depend on them. The nightly run has a job for each."""

ALL_VERSIONS = VERSIONS | NEWER_VERSIONS

_SUITES = {"debian-13": "trixie", "debian-testing": "forky", "debian-experimental": "experimental"}

ON_BOTH = frozenset(
    {
        "test_access_log.py",
        "test_failover.py",
        "test_failure_matrix.py",
        "test_full_lanes.py",
        "test_half_close.py",
        "test_relay_restarts.py",
        "test_reload.py",
        "test_second_tries.py",
        "test_slow_calls.py",
        "test_tls.py",
    }
)
"""Scenario files that run on each of `VERSIONS`. `pytest --haproxy NAME` runs any test on one of `ALL_VERSIONS`."""


def haproxy(name: str) -> Path:
    """The program of this one of `ALL_VERSIONS`, for `gateway.haproxy` or for PATH. Skips the test, with the reason, where it
    cannot be had."""
    if name == "wheel":
        return bundled_path() or pytest.skip("there is no HAProxy on PyPI for this machine")
    root = unpacked("haproxy", _SUITES[name])
    # Its libraries are newer than the system's, the C library and the loader too. HAProxy re-executes itself under
    # the name that it was called by, so that has to be this script's.
    (loader,) = (root / "usr/lib").glob("*/ld-linux-*.so.?")
    program = root / "usr/sbin/haproxy"
    libraries = loader.parent
    script = root / "haproxy"
    words = f'--argv0 "$0" --library-path {shlex.quote(str(libraries))} {shlex.quote(str(program))} "$@"'
    draft = root / f"haproxy.{os.getpid()}"  # other test processes write the same
    draft.write_text(f"#!/bin/sh\nexec {shlex.quote(str(loader))} {words}\n")
    draft.chmod(0o755)
    draft.rename(script)
    return script
