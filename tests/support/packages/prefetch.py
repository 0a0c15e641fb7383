"""`python -m support.packages.prefetch SUITE`: downloads and builds what that suite's tests would on first use.

Beside running tests, this work would take the CPU from those with deadlines.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from cloud import install
from released.sources import last_release, sources_of
from support.cluster.consulpackage import consul_binary
from support.cluster.kubernetes import api_server_binary
from support.dataplane.haproxies import NEWER_VERSIONS, haproxy
from support.hosts import hostimage, provisionbed
from support.packages.conda import actionlint
from support.packages.debianpackages import unpacked

CORE = (
    partial(sources_of, last_release()),
    consul_binary,
    partial(haproxy, "debian-13"),
)
PROGRAMS = (
    *CORE,
    *(partial(haproxy, name) for name in NEWER_VERSIONS),
    api_server_binary,
    partial(unpacked, "etcd-server", "trixie"),
    partial(unpacked, "etcd-client", "trixie"),
    actionlint,
)
SYSTEMS = (
    install.environment,
    partial(hostimage.base, more=provisionbed.OWN),
    partial(hostimage.base, more=provisionbed.FIREWALLS),
    partial(hostimage.base, hostimage.NEXT, provisionbed.LARGE),
    partial(hostimage.base, hostimage.NEXT),
    hostimage.base,
)
JOBS = {"core": CORE, "extended": PROGRAMS, "system": (*SYSTEMS, *PROGRAMS)}


def fetch(job: Callable[[], object]) -> None:
    try:
        job()
    except pytest.skip.Exception as reason:
        print(f"some tests will skip: {reason}", file=sys.stderr)


if __name__ == "__main__":
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(fetch, JOBS[sys.argv[1]]))
