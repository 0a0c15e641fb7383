"""A shard's contents and stored format, and the assignment of keys to shards."""

from __future__ import annotations

import gzip

from hypothesis import given
from hypothesis import strategies as st

from nodegate.model import Instant
from nodegate.ports import Entry
from nodegate.store.kubernetes.contents import Contents, compress, decode, to_json
from nodegate.store.kubernetes.layout import GROUPS, shard_of, shards_below

NOW = Instant(1000.0)
PREFIXES = [prefix for group in GROUPS for prefix in group.prefixes]


@given(st.dictionaries(st.text(), st.binary()))
def test_contents_survive_storage(values: dict[str, bytes]) -> None:
    writes = [(key, value, None) for key, value in values.items()]
    contents = Contents().put(writes, NOW)
    assert decode(compress(to_json(contents))) == contents


def test_format_1_stays_readable() -> None:
    text = b'{"format":1,"index":9,"keys":{"a":[7,"text","x"],"b":[9,"base64","/w=="]},"migration":"","tombstones":{}}'
    entries = {"a": Entry("a", b"x", 7), "b": Entry("b", b"\xff", 9)}
    assert decode(gzip.compress(text)) == Contents(index=9, entries=entries)


def test_keys_stay_in_their_shards() -> None:
    keys = (
        "nodes/a",
        "api-keys/acme",
        "bans/192.0.2.9",
        "key-usage/2026-01-31/gw",
        "alerts/gw",
        "cluster/secret",
    )
    assert [shard_of(f"nodegate/{key}") for key in keys] == [
        "nodes",
        "api-keys-4",
        "bans-1",
        "key-usage-30",
        "status",
        "cluster",
    ]


@given(
    st.sampled_from([*PREFIXES, "nodegate/key-usage/2026-02-03/", "nodegate/", ""]),
    st.text(),
    st.integers(0, 40),
)
def test_a_listing_reads_the_shard_of_every_key_with_its_prefix(start: str, rest: str, length: int) -> None:
    key = start + rest
    shards = shards_below(key[:length])
    assert shard_of(key) in shards
    assert len(set(shards)) == len(shards)


def test_versions_grow_when_the_clock_steps_back() -> None:
    first = Contents().put([("a", b"1", 0)], NOW)
    assert first.put([("a", b"2", first.index)], Instant(1.0)).entries["a"].version > first.index
