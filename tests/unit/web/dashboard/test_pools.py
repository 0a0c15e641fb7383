from __future__ import annotations

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.views.models import PoolRow
from nodegate.web.dashboard.pools import pool_text


@pytest.mark.parametrize(
    ("serving", "height", "age", "hits", "text"),
    [
        (None, None, None, None, "iri · 2 nodes"),
        (1, 1234, None, None, "iri · 1 of 2 nodes serving · height 1,234"),
        (1, 1234, 9.9, 0.5, "iri · 1 of 2 nodes serving · height 1,234 · cache hit rate 50%"),
        (0, 1234, 19.0, None, "iri · 0 of 2 nodes serving · height 1,234 (10 s ago)"),
    ],
)
def test_a_pool_shows_what_is_known_of_it(
    serving: int | None, height: int | None, age: float | None, hits: float | None, text: str
) -> None:
    pool = PoolRow(
        name="main",
        kinds=("iri",),
        nodes=2,
        serving=serving,
        up=1,
        degraded=0,
        down=1,
        unknown=0,
        height=height,
        height_age_seconds=age,
        step_seconds=None,
        voters=1,
        chain=None,
    )
    assert pool_text(pool, hits) == text
