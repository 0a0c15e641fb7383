"""Metrics of `iota-node`. The count is recorded from 0.9.0-alpha; the other names and labels are those of its source."""

FIRST = "1f" * 32
SECOND = "c4" * 32

METRICS = f"""\
# TYPE highest_synced_checkpoint gauge
highest_synced_checkpoint 3362
# TYPE iota_network_peer_connected gauge
iota_network_peer_connected{{peer_id="{FIRST}",type="High"}} 1
iota_network_peer_connected{{peer_id="{SECOND}",type="High"}} 0
iota_network_peer_disconnects{{peer_id="other_peer",reason="TimedOut"}} 2
iota_network_peer_lost_packets{{peer_id="{FIRST}"}} 7
iota_network_peer_rtt{{peer_id="{FIRST}"}} 23
iota_network_peer_sent_packets{{peer_id="{FIRST}"}} 18250
# TYPE iota_network_peers gauge
iota_network_peers 4
"""
