"""Rounds with a lying owner, L, in simulated time. `with_owners` explains the letters."""

import pytest

from nodegate.chains.evm.blooms import bloom_of, entries_of
from nodegate.chains.evm.data_checks import samples
from nodegate.health.consensus import votes
from nodegate.health.consensus.disputes import Disputes, Progress
from nodegate.model import BlockRef, BlockReport, BlockSample, Check, Mismatch
from nodegate.model.trust import Trust
from support.daemon.consensus import Pool
from support.daemon.volunteers import nodes_of, with_owners

POOLS = ["lll-", "LLLA-", "LLLAB", "lllab"]
LIARS = {"n0", "n1", "n2"}


def pool_of(owners):
    pool = Pool(len(owners))
    pool.nodes = with_owners(pool.nodes, owners)
    pool.run(7)
    return pool


@pytest.mark.sampled
@pytest.mark.parametrize("owners", POOLS)
@pytest.mark.parametrize("lie", ["fork", "no-logs", "wrong-state", "false-finality"])
def test_an_owner_with_most_nodes_is_ejected_alone(owners, lie):
    pool = pool_of(owners)
    identity = pool.consensus.identity
    pool.fault(lie, *LIARS)
    pool.run(25)
    assert pool.ever_ejected == LIARS
    assert (pool.consensus.verified, pool.consensus.identity) == (pool.nodes.keys() - LIARS, identity)


@pytest.mark.parametrize("owners", [*POOLS, "-------"])
def test_an_invented_log_with_its_bloom_counts_against_no_other_node(owners):
    pool = pool_of(owners)

    def with_log(logs):
        return [*logs, logs[-1] | {"address": "0x" + "66" * 20}] if logs else logs

    def with_bloom(block):
        span = {"fromBlock": block["number"], "toBlock": block["number"]}
        logs = pool.usual_result("n0", "eth_getLogs", [span])
        return block | {"logsBloom": f"0x{bloom_of(entries_of(logs)):0512x}"}

    pool.override("eth_getLogs", with_log, *LIARS)
    pool.override("eth_getBlockByNumber", lambda block: block and with_bloom(block), *LIARS)
    pool.run(25)
    assert pool.ever_ejected <= LIARS
    assert pool.consensus.verified >= pool.nodes.keys() - LIARS


def test_every_turn_of_a_large_pool_has_its_trusted_node():
    pool = Pool(150)
    pool.nodes = with_owners(pool.nodes, "l" * 149 + "-")
    for _ in range(3):
        pool.run(3)
        assert pool.state.schedule.checked_at["n149"] == pool.state.round_at


@pytest.mark.parametrize(("advanced_at", "is_ejected"), [(99, False), (104, True)])
def test_a_trusted_node_ejects_those_ahead_of_it_only_while_it_advances(advanced_at, is_ejected):
    trust = Trust.of(nodes_of("-A").values())
    progress = Progress(heads={"n0": 8, "n1": 12}, block_time=1, trust=trust, advanced_at=advanced_at)
    fork = votes.Result("n1", Check.FORK, 8, Mismatch(check=Check.FORK, text="fork"), "0xaa", "0xbb")
    disputes = Disputes()
    for now in range(100, 130, 3):
        disputes = disputes.after([fork], progress.heads, progress, now)
    assert bool(disputes.ejected) is is_ejected


def test_a_header_that_matches_its_hash_beats_any_number_of_copies():
    trust = Trust.of(nodes_of("ABc").values())
    block = BlockRef(height=1, hash="0xaa")
    real = BlockSample(block=block, bloom=1, account="0x1", is_proven=True)
    false = BlockSample(block=block, bloom=3, account="0x1")
    reports = {
        f"n{number}": BlockReport(hashes={1: "0xaa"}, samples={1: each})
        for number, each in enumerate((false, false, real))
    }
    assert samples.canonical_samples(reports, {1: "0xaa"}, 1, trust) == [real]
    marked = samples.with_forged_heights(reports, trust)
    assert [votes.with_forgeries(each).hashes[1] for each in marked.values()] == [
        "forged",
        "forged",
        "0xaa",
    ]


@pytest.mark.parametrize(("with_clients", "seconds"), [({"n0"}, 10), (set(), 40)])
def test_a_volunteer_is_compared_rarely_until_it_has_clients(with_clients, seconds):
    pool = pool_of("L--")
    pool.fault("wrong-state", "n0")
    pool.run(12)
    assert not pool.ever_ejected
    pool.with_clients = with_clients
    pool.run(seconds)
    assert pool.ever_ejected == {"n0"}


@pytest.mark.parametrize("last_client_at", [12, 15, 18, 21])
def test_a_volunteer_without_clients_still_gets_the_spot_checks_of_a_slow_chain(last_client_at):
    pool = Pool(3, block_time=12)
    pool.nodes = with_owners(pool.nodes, "L--")
    pool.with_clients = {"n0"}
    pool.run(last_client_at)
    pool.with_clients = set()
    pool.fault("wrong-state", "n0")
    pool.run(50)
    assert pool.ejected == {"n0"}
