"""The peers in the metrics of an IOTA Rebased node."""

import pytest

from nodegate.nodes.neighbours.rebased import Peer, parse_peers
from support.nodes.rebased_metrics import METRICS


def test_the_count_includes_peers_that_the_node_does_not_name():
    peers = parse_peers(METRICS.encode())
    assert peers.count == 4
    assert peers.named == (
        Peer(id="1f" * 32, connected=True, round_trip_ms=23, sent_packets=18250, lost_packets=7),
        Peer(id="c4" * 32, connected=False, round_trip_ms=None, sent_packets=None, lost_packets=None),
    )


@pytest.mark.parametrize(
    "page",
    [b"", b"<html>", b"iota_network_peers NaN\n", b"iota_network_peers \xff\n", b"iota_network_peers{ 4\n"],
)
def test_a_page_without_a_valid_count_is_an_error_and_not_zero_peers(page):
    with pytest.raises(ValueError):  # noqa: PT011 -- the messages are the parser's
        parse_peers(page)
