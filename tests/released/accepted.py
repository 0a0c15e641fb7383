"""Accepted differences from the behaviour of releases: by release, regular expressions with their reasons.

A difference belongs here only if the old behaviour was a wrong result or a security hole, or if no client can depend on it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

VERDICTS = {
    "0.3.0": {
        r"^beacon, shipped, from 192\.0\.2\.1: POST /eth/v./validator/.* is 403 method-restricted$": (
            "Security: anybody could set fee recipients."
        ),
        r"^beacon, (?!all denied|copy).*/data_column_sidecars/.* was 403 method-denied": (
            "A new read, which only the catch-all for debug routes had matched."
        ),
        r'("ownTracer"|"muxTracer", "tracerConfig": \{"\{).* is 200 arg-value$': (
            "Security: geth runs an unknown tracer name as JavaScript, also inside muxTracer."
        ),
        r"^evm, trace timeout, .* was 200 arg-value, is allow$": (
            "Wrong result: a `max` for the timeout refused every duration."
        ),
    },
    "0.4.0": {
        r"^beacon, validator_writes denied, .*(_and_proofs|proposer_preferences) .* is 403 method-denied$": (
            "0.3.0 denied these routes too. Where two releases disagree about a denial, it holds."
        ),
        r'("timeout": "(120s|1h)"|"stylusTracer").* was 200 arg-value': "Served again, as in 0.3.0.",
        r"apikey=for-the-node : was 401 key-unknown": "A node's own key is forwarded again, as in 0.3.0.",
        r'^evm, tracer pattern, .*"ownTracer".* is allow$': "Served again, as in 0.3.0.",
    },
}
JSON_TYPES = {
    "0.4.0": {
        r"^policy show( --file evm\.toml)?: .*\.split_batches was boolean, is number$": (
            "A number again, as in 0.3.0. The field could be either in both releases, and the behaviour is that of `false`."
        ),
    },
}
SCENARIOS: dict[str, dict[tuple[str, str], str]] = {
    "0.6.0": {
        ("test_frozen_relay::test_a_frozen_relay_is_replaced_and_alerted", "[200, 502] == [502, 502]"): (
            "Wrong result: a filter's call failed with 502 when its relay was replaced. The next relay serves it."
        ),
        ("test_rebased::test_graphql_and_grpc_have_pools", "non-nullable field Query.checkpoints"): (
            "Wrong result: `availableRange`, the window of consistent reads, counted as an indexer's history. "
            "The scenario's stand-in has only that, and lacks the schema's field `checkpoints`."
        ),
    },
    "0.7.0": {
        ("test_joining::test_the_guide_leads_into_a_pool_of_three_gateways_and_out_again", "/rotate: 200"): (
            "Wrong result: the API refused to rotate a joined pool's key, which 0.6.0 did."
        ),
        ("test_cometbft::test_subscribers_share_a_node_and_are_disconnected", "TimeoutError"): (
            "Nodes are compared with CometBFT's method `blockchain`. The release's simulated node lacks it, so its "
            "fork is not found. Today's scenario of shared subscribers has a node with the method."
        ),
        ("test_providers::test_providers_serve_like_other_nodes_and_their_keys", "db-journal"): (
            "The registry, which holds providers' keys, keeps its rollback journal as a reserve for a full disk. "
            "Today's scenario of this name checks that only the owner can read that file too."
        ),
    },
    "0.8.0": {
        (
            "test_grpc::test_streams_do_not_block_calls_and_end_with_a_status_when_their_node_fails",
            "Timeout",
        ): (
            "It waits for a stream of checkpoints to fail with its drained node. The stream now continues at another."
        ),
        ("test_cometbft::test_subscribers_share_a_node_and_are_disconnected", "TimeoutError"): (
            "It waits for subscribers to be disconnected when their node fails. Another node now continues their events."
        ),
        ("test_routing::test_blobs_come_from_the_one_node_that_has_them_and_event_streams", "TimeoutError"): (
            "Wrong result: it waits for the next node's copy of an event that the client already has."
        ),
    },
}
"""A release's scenarios that fail today. Each key is the beginning of `MODULE::NAME`, and a part of the failure's message."""


def unexplained(differences: Sequence[str], patterns: Collection[str]) -> list[str]:
    """The differences that match no pattern, and the patterns that match no difference."""
    unmatched = [line for line in differences if not any(re.search(each, line) for each in patterns)]
    unused = [each for each in patterns if not any(re.search(each, line) for line in differences)]
    return [*unmatched, *(f"accepted, but no longer different: {each}" for each in unused)]
