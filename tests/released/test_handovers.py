"""What a running release hands to this version during an upgrade keeps its meaning."""

from __future__ import annotations

from pathlib import Path

import msgspec

from nodegate.base.files.reserve import Purpose, replace_with_spare
from nodegate.daemon.cluster.shared_probes import read_report
from nodegate.haproxy.config.releases import is_too_old
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.store import Store
from nodegate.model.holdings import Data, Need, nodes_that_have
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.state import PoolState
from nodegate.relay.members import MembersFile
from released.handovers import FIRST_RECEIPT, OBSERVATION
from released.records import of_each_release_with, read_json, unpack

pytestmark = of_each_release_with("handovers.json")


def sample(release: Path, name: str) -> bytes:
    return read_json(release / "handovers.json")[name].encode()


def test_the_relay_knows_which_nodes_are_distant_and_which_have_old_blocks(
    release: Path, tmp_path: Path
) -> None:
    file = tmp_path / "members.json"
    file.write_bytes(sample(release, "members"))
    members = MembersFile(file).of("main")
    assert members.allowance("far") > members.allowance("near")
    assert nodes_that_have(Need((Data.BLOCKS,)), members.holdings) == {"far"}


def test_the_cache_knows_where_a_nodes_receipts_begin(release: Path) -> None:
    pool = msgspec.json.decode(sample(release, "cached pool"), type=PoolState)
    assert pool.has_data("near", "eth_getBlockReceipts", Span(FIRST_RECEIPT, FIRST_RECEIPT))
    assert not pool.has_data("near", "eth_getBlockReceipts", Span(FIRST_RECEIPT - 1, FIRST_RECEIPT))


def test_another_gateways_probe_is_read_whole(release: Path) -> None:
    (shared,) = read_report(sample(release, "probe report")).observations
    assert shared.observation == OBSERVATION


def test_haproxys_sealed_configuration_is_accepted_unless_it_is_too_old_or_truncated(
    release: Path, tmp_path: Path
) -> None:
    unpack(release / "alone.tar.xz", tmp_path)
    store = Store(Paths(directory=tmp_path / "haproxy"))
    assert (store.config() is None) == is_too_old(release.name)
    store.paths.config.write_bytes(store.paths.config.read_bytes()[:-100])
    assert store.config() is None


def test_the_reserve_takes_writes_before_this_version_has_refilled_it(release: Path, tmp_path: Path) -> None:
    """On a full disk it cannot be refilled, so an upgrade depends on the release's spare files."""
    unpack(release / "alone.tar.xz", tmp_path)
    for purpose, name in ((Purpose.CHANGES, "policies/iri.toml"), (Purpose.SERVING, "haproxy/haproxy.cfg")):
        file = tmp_path / name
        changed = file.read_bytes() + b"# changed\n"
        assert replace_with_spare(file, changed, purpose)
        assert file.read_bytes() == changed
