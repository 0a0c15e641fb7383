"""The shipped beacon policy, route by route of ethereum/beacon-APIs, for a client on the internet."""

from __future__ import annotations

import pytest

from nodegate.kinds.policies import load_policy
from nodegate.model import Heights, Retention
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request

POLICY = load_policy("beacon").policy

READS = """
    v1/beacon/genesis v1/beacon/deposit_snapshot v1/beacon/headers?slot=1 v1/beacon/headers/head v2/beacon/blocks/head
    v1/beacon/blocks/head/root v2/beacon/blocks/head/attestations v1/beacon/blinded_blocks/head v1/beacon/blobs/head
    v1/beacon/execution_payload_envelopes/head v1/debug/beacon/data_column_sidecars/head?indices=1
    v1/beacon/states/head/root v1/beacon/states/head/validators?id=1 v1/beacon/states/head/validators/1
    v1/beacon/states/head/validator_balances v1/beacon/states/head/proposer_lookahead v1/beacon/rewards/blocks/head
    v1/beacon/light_client/updates?count=1 v2/beacon/pool/attestations v2/debug/beacon/states/finalized v1/config/spec
    v1/node/peer_count v2/node/version v1/node/syncing v1/node/health v2/validator/duties/proposer/1 v4/validator/blocks/1
    v1/validator/attestation_data?slot=1 v1/validator/payload_attestation_data?slot=1 v1/validator/payload_attestation_data/1
    v2/validator/aggregate_attestation v1/validator/sync_committee_contribution v1/validator/execution_payload_bids/1/2
    v1/validator/execution_payload_envelopes/1/0x12 v1/events?topics=head
"""
POSTED_READS = """
    v1/beacon/states/head/validators v1/beacon/states/head/validator_balances v1/beacon/states/head/validator_identities
    v1/beacon/states/head/builders v1/beacon/rewards/sync_committee/head v1/beacon/rewards/attestations/1
    v1/validator/duties/attester/1 v1/validator/duties/sync/1 v1/validator/duties/ptc/1 v1/validator/liveness/1
"""
SIGNED = """
    v2/beacon/blocks v2/beacon/blinded_blocks v1/beacon/execution_payload_bids v1/beacon/execution_payload_envelopes
    v2/beacon/pool/attestations v1/beacon/pool/payload_attestations v2/beacon/pool/attester_slashings
    v1/beacon/pool/proposer_slashings v1/beacon/pool/sync_committees v1/beacon/pool/voluntary_exits
    v1/beacon/pool/bls_to_execution_changes v2/validator/aggregate_and_proofs v1/validator/contribution_and_proofs
    v1/validator/proposer_preferences
"""
NODE_STATE = """
    v1/validator/prepare_beacon_proposer v1/validator/prepare%5Fbeacon_proposer v1/validator/register_validator
    v1/validator/beacon_committee_subscriptions v1/validator/sync_committee_subscriptions
    v1/validator/beacon_committee_selections v1/validator/sync_committee_selections v2/validator/future_route
"""
CLOSED = "v1/node/identity v1/node/peers v1/node/peers/16Uiu v2/debug/beacon/heads v1/debug/fork_choice"


@pytest.mark.parametrize(
    ("verb", "routes", "rule"),
    [
        pytest.param("GET", READS, "", id="reads"),
        pytest.param("POST", POSTED_READS, "", id="posted reads"),
        pytest.param("POST", SIGNED, "", id="signed messages"),
        pytest.param("POST", NODE_STATE, "method-restricted", id="node state"),
        pytest.param("GET", CLOSED, "method-denied", id="closed"),
    ],
)
def test_clients_may_read_and_publish_signed_messages_but_not_change_the_node(
    verb: str, routes: str, rule: str
) -> None:
    rules = {
        route: validate_request(
            POLICY, GuardRequest(method=verb, target=f"/eth/{route}".encode(), peer="192.0.2.1")
        ).rule
        for route in routes.split()
    }
    assert rules == dict.fromkeys(routes.split(), rule)


@pytest.mark.parametrize(
    ("route", "result"),
    [
        ("v2/beacon/blocks/0", "read"),
        ("v2/beacon/blocks/319", "old-blocks"),
        ("v2/beacon/blocks/320", "blocks"),
        ("v2/beacon/blocks/639", "blocks"),
        ("v2/beacon/blocks/%36%33%39", "blocks"),
        ("v2/beacon/blocks/640", "read"),
        ("v2/beacon/blocks/head", "read"),
        (f"v2/beacon/blocks/0x{400:064x}", "read"),
        (f"v2/beacon/blocks/{'9' * 30}", "read"),
        ("v1/beacon/headers", "read"),
        ("v1/beacon/headers/400", "blocks"),
        ("v1/beacon/states/400/validators/1", "blocks"),
        ("v1/beacon/states/head/validators/400", "read"),
        ("v2/debug/beacon/states/400", "blocks"),
        ("v1/beacon/rewards/blocks/400", "blocks"),
        ("v1/beacon/rewards/attestations/19", "blocks"),
        ("v1/beacon/rewards/attestations/20", "attestation_rewards"),
        ("v1/validator/duties/proposer/9", "old-blocks"),
        ("v1/validator/duties/proposer/19", "blocks"),
        ("v1/validator/duties/proposer/20", "read"),
    ],
)
def test_a_request_for_an_old_slot_goes_to_the_nodes_that_have_it(route: str, result: str) -> None:
    heights = Heights(head=1000, blocks=Retention(old=640, first=320))
    request = GuardRequest(method="GET", target=f"/eth/{route}".encode(), heights=heights)
    decision = validate_request(POLICY, request)
    assert (decision.facts.lane if decision.facts else decision.rule) == result
