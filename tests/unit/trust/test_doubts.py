"""Which owners are reported for responses that audits cannot verify, in simulated time."""

from __future__ import annotations

import pytest

from nodegate.model import Consensus, Instant
from nodegate.model.suspensions import Tally
from nodegate.model.trust import Trust
from nodegate.trust.doubts import AuditDoubts
from support.daemon.volunteers import nodes_of

TRUST = Trust.of(nodes_of("-EEAB").values())
START = Instant(1000.0)


def after(**shares: int) -> AuditDoubts:
    """Of 1,000 audits of each owner, this percentage is unverifiable."""
    tallies = {
        owner: Tally(confirmed=1000 - 10 * each, unverifiable=10 * each, example="why")
        for owner, each in shares.items()
    }
    return AuditDoubts().after(tallies, {}, START)


@pytest.mark.parametrize(
    ("shares", "evasive"),
    [
        ({"e": 30}, {"e"}),
        ({"e": 30, "a": 2, "b": 0}, {"e"}),
        ({"e": 90, "a": 90, "b": 0}, {"e", "a"}),
        ({"e": 4, "a": 0, "b": 0}, set()),
        ({"e": 90, "a": 60, "b": 70}, set()),  # the witness is at fault
    ],
)
def test_only_an_owner_with_far_more_than_others_is_evasive(
    shares: dict[str, int], evasive: set[str]
) -> None:
    assert after(**shares).evasive == evasive


def test_rare_unverifiable_responses_never_add_up() -> None:
    doubts = AuditDoubts()
    for step in range(100):
        doubts = doubts.after({"e": Tally(unverifiable=1)}, {}, Instant(START + 150 * step))
        assert not doubts.evasive


def test_all_nodes_of_an_evasive_owner_are_reported_and_outvoted_until_that_is_long_ago() -> None:
    doubts = after(e=30, a=0)
    consensus = doubts.apply(Consensus(), TRUST, Instant(START + 1200))
    assert consensus.doubts.keys() == consensus.outvoted.keys() == {"n1", "n2"}
    assert consensus.outvoted["n1"] == "audits cannot verify the responses of its owner e (why)"
    assert doubts.apply(Consensus(), TRUST, Instant(START + 4000)) == Consensus()
    assert not doubts.after({"e": Tally(confirmed=20_000)}, {}, START).evasive


def test_a_contested_own_node_is_reported_and_keeps_its_clients() -> None:
    doubts = AuditDoubts().after({}, {"n0": "eth_getBalance"}, START)
    consensus = doubts.apply(Consensus(), TRUST, START)
    assert "check your own nodes" in consensus.doubts["n0"][0]
    assert not consensus.outvoted
    assert not doubts.apply(Consensus(), TRUST, Instant(START + 600)).doubts
