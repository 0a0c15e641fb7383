from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.base.process.resources import Resources
from nodegate.haproxy.config import sizing
from nodegate.haproxy.config.static_config import build_static_config
from nodegate.haproxy.contract.paths import Paths
from nodegate.settings.sections import Settings

GIB = 2**30


def text_for(resources: Resources, **gateway: int) -> str:
    settings = Settings.model_validate({"gateway": gateway})
    paths = Paths(directory=Path("/state"), ca_bundle=None)
    return build_static_config(settings, (), {}, paths, resources=resources).text()


@pytest.mark.parametrize(
    ("resources", "threads", "hot_mib"),
    [
        (Resources(cores=64, memory=GIB), 8, 1),
        (Resources(cores=64, memory=GIB, cpu_quota=1.5), 2, 4),
        (Resources(cores=64, cpu_quota=0.25), 1, 8),
        (Resources(cores=2, memory=GIB // 16), 1, 1),
    ],
)
def test_threads_and_their_buffers_fit_the_cgroup(resources: Resources, threads: int, hot_mib: int) -> None:
    assert f"nbthread {threads}\n" in text_for(resources)
    assert f"hot-size {hot_mib * 2**20}\n" in text_for(resources)


def test_haproxy_chooses_its_threads_on_an_unlimited_machine_unless_they_are_set() -> None:
    assert "nbthread" not in text_for(Resources(cores=128, memory=12 * GIB))
    assert "nbthread 3\n" in text_for(Resources(cores=2), threads=3)


@given(maxconn=st.integers(1, 1_000_000), limit=st.integers(256, 2**21))
def test_connections_are_reduced_only_if_they_do_not_fit(maxconn: int, limit: int) -> None:
    fitted = sizing.fitted_maxconn(maxconn, limit)
    assert sizing.files_needed(fitted) <= limit
    assert 1 <= fitted <= maxconn
    assert fitted == maxconn or sizing.files_needed(maxconn) > limit


def test_all_rules_use_the_reduced_connections() -> None:
    assert text_for(Resources(open_files=4096)) == text_for(Resources(), maxconn=1558)
