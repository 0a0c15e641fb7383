"""What `nodegate join` offers to a pool."""

from __future__ import annotations

import pytest

from nodegate.cli.join.choices import matching_pool, public_url
from nodegate.errors import BadDocument, Refused
from nodegate.nodes.joining.messages import Offer
from nodegate.settings.sections import Settings
from nodegate.views.models import PoolRow
from nodegate.views.status import endpoints_of

SEEN = "203.0.113.7"


def pool(name: str, kind: str, chain: str) -> PoolRow:
    counts = dict.fromkeys(("nodes", "up", "degraded", "down", "unknown", "voters"), 1)
    unknown = dict.fromkeys(("serving", "height", "height_age_seconds", "step_seconds"))
    return PoolRow.model_validate({"name": name, "kinds": [kind], "chain": chain, **counts, **unknown})


def offer(chain: str | None) -> Offer:
    return Offer.model_validate({"page": "PAGE", "title": "", "chains": {"rebased": chain}, "client": SEEN})


POOLS = [pool("old", "iri", "A"), pool("main", "rebased", "aa"), pool("test", "rebased", "bb")]


def test_the_pool_with_the_pages_chain_is_chosen() -> None:
    assert matching_pool(offer("bb"), POOLS, None).name == "test"
    with pytest.raises(BadDocument, match="choose one of main, test"):
        matching_pool(offer(None), POOLS, None)


@pytest.mark.parametrize(("name", "ours"), [("main", "rebased nodes on chain aa"), ("old", "iri nodes")])
def test_another_chain_is_refused_with_both_names(name: str, ours: str) -> None:
    with pytest.raises(Refused, match=f"takes rebased nodes on chain bb, but this gateway has {ours}"):
        matching_pool(offer("bb"), POOLS, name)


def test_the_url_has_the_address_that_the_pool_sees_and_the_pools_path() -> None:
    settings = Settings.model_validate({"gateway": {"listen": ["127.0.0.1:2000", "*:14267"]}})
    urls = [public_url(each, SEEN) for each in endpoints_of(settings, ["main", "test"]).values()]
    assert urls == [f"http://{SEEN}:14267", f"http://{SEEN}:14267/test"]


@pytest.mark.parametrize(
    ("endpoint", "message"),
    [("http://127.0.0.1:14267", "listen on"), ("https://*:443", "certificate"), ("", "--url")],
)
def test_a_listener_without_a_usable_address_is_explained(endpoint: str, message: str) -> None:
    with pytest.raises(BadDocument, match=message):
        public_url(endpoint, SEEN)
