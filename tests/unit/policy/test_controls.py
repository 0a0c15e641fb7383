"""Which methods and routes control a node, and the warnings for a policy that opens them."""

from __future__ import annotations

from functools import lru_cache

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.base.documents import parse
from nodegate.base.kind_files import active_kind_files
from nodegate.kinds.policies import load_policy, shipped_policy
from nodegate.policy.check import require_valid
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.policy.controls import exposures, new_exposures
from nodegate.policy.difference import differences
from nodegate.policy.document import LoadedPolicy
from nodegate.policy.patterns import intersection, parse_path
from nodegate.policy.values import Method, Policy

EVM_CONTROLS = """
    admin_addPeer admin_exportChain admin_nodeInfo personal_unlockAccount personal_sign miner_setEtherbase
    engine_forkchoiceUpdatedV3 testing_commitBlockV1 dev_setFeeRecipient eth_sendTransaction eth_sendTransactionSync
    eth_sign eth_signTypedData_v3 eth_resend eth_sendUnsignedTransaction debug_setHead DEBUG_SETHEAD debug_resetHead
    debug_deleteChainSlice debug_resyncWorldState debug_chaindbCompact debug_clearTxpool debug_setGCPercent debug_verbosity
    debug_freezeClient debug_startCPUProfile debug_writeMemProfile debug_goTrace debug_standardTraceBlockToFile
    debug_traceBlockFromFile debug_getConfigValue debug_ofAFutureRelease clique_propose qbft_proposeValidatorVote
    perm_addNodesToAllowlist plugins_reloadPluginConfig anvil_setBalance hardhat_impersonateAccount evm_revert
""".split()  # noqa: SIM905 -- a list would take 40 lines
EVM_READS = (
    "eth_coinbase", "eth_sendBundle", "debug_traceCallMany", "debug_storageRangeAt", "debug_getRawTransactions",
    "trace_filter", "ots_getApiLevel", "erigon_getLogs", "clique_getSigners", "anvil_metadata",
)  # fmt: skip
KEYS = f'[client]\nkey_required = true\n[keys.ops]\nhash = "{"a" * 64}"\n'


@lru_cache(maxsize=1)
def loaded(kind: str, text: str) -> LoadedPolicy:
    return load_policy(kind, parse(text, file="own.toml"))


def warned(kind: str, text: str) -> list[str]:
    """The keys at which `policy check` warns of control over the node."""
    findings = require_valid(loaded(kind, text))
    return [each.key for each in findings if "control" in each.message and "the node" in each.message]


def opening(name: str) -> str:
    return f'[methods.{name}]\ndeny = false\nclass = "read"\n'


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        *(("evm", name) for name in EVM_CONTROLS),
        *(
            ("bitcoin", name)
            for name in ("stop", "addnode", "invalidateblock", "sendtoaddress", "dumpprivkey")
        ),
        *(("cometbft", name) for name in ("dial_peers", "net_info", "unsafe_flush_mempool")),
        *(("iri", name) for name in ("addNeighbors", "removeNeighbors", "interruptAttachingToTangle")),
        *(("hornet", name) for name in ("peers", "control", "debug", "v1-peers", "v1-control", "v1-plugins")),
    ],
)
def test_a_method_that_controls_a_node_is_warned_about_whatever_its_class(kind: str, name: str) -> None:
    assert warned(kind, opening(name)) == [f"methods.{name}"]
    [change] = differences(shipped_policy(kind, active_kind_files()), loaded(kind, opening(name)).policy)
    assert change.text.startswith("open, was closed (controls the node: it ")


def test_reads_are_not_warned_about() -> None:
    assert warned("evm", "".join(map(opening, EVM_READS))) == []


@pytest.mark.parametrize(
    ("kind", "path", "http", "controls"),
    [
        ("beacon", "/**", "post", True),
        ("beacon", "/lighthouse/**", "post", True),
        ("beacon", "/lighthouse/**", "get", False),
        ("beacon", "/lighthouse/ui/**", "post", False),
        ("beacon", "/{client}/v1/admin/log_level", "put", True),
        ("beacon", "/{client:[0-9]+}/v1/admin/log_level", "put", False),
        ("beacon", "/prysm/v1/node/trusted_peers/{id}", "delete", True),
        ("beacon", "/eth/v1/lodestar/write_heapdump", "post", True),
        ("beacon", "/eth/v1/validator/{key}/feerecipient", "post", True),
        ("beacon", "/eth/v1/keystores", "delete", True),
        ("hornet", "/api/core/v2/control/database/prune", "post", True),  # tried before the closed pattern
        ("hornet", "/api/core/**", "post", False),  # the closed patterns are tried first
        ("hornet", "/api/core/**", "put", True),
    ],
)
def test_a_path_is_warned_about_if_requests_reach_a_route_that_controls_a_node(
    kind: str, path: str, http: str, *, controls: bool
) -> None:
    text = f'[methods.own]\npath = "{path}"\nhttp = ["{http}"]\n'
    assert warned(kind, text) == (["methods.own"] if controls else [])


def test_fee_recipients_are_warned_about_unless_they_are_restricted() -> None:
    assert warned("beacon", "[methods.validator_writes]\nrestricted = false\n") == [
        "methods.validator_writes"
    ]
    own = '[methods.own]\npath = "/eth/v1/validator/prepare_beacon_proposer"\nhttp = ["post"]\n'
    assert warned("beacon", own) == ["methods.own"]
    assert warned("beacon", own + "restricted = true\n") == []
    assert warned("evm", opening("debug_setHead") + "restricted = true\n") == ["methods.debug_setHead"]


def test_a_token_of_the_node_does_not_end_the_warning() -> None:
    assert warned("hornet", "[methods.control]\ndeny = false\n") == ["methods.control"]


def test_unlisted_methods_and_unguarded_websockets_are_warned_about() -> None:
    assert warned("evm", 'default = "allow"\n') == ["default"]
    assert warned("bitcoin", 'default = "allow"\n') == ["default"]
    assert warned("evm", 'default = "allow"\n[unlisted]\ndeny = true\n') == []
    shipped = load_policy("evm").policy.methods
    closed = "".join(f"[methods.{name}]\ndeny = true\n" for name in shipped if shipped[name].subscription)
    assert warned("evm", closed) == ["head.websocket"]


def test_only_keys_that_name_their_methods_end_the_warning() -> None:
    assert warned("evm", opening("debug_setHead") + KEYS) == ["methods.debug_setHead"]
    assert warned("evm", opening("debug_setHead") + KEYS + 'methods = ["debug_setHead"]\n') == []


def test_only_what_a_change_opens_is_new() -> None:
    one = loaded("evm", opening("evm_mine")).policy
    both = loaded("evm", opening("evm_mine") + opening("debug_setHead")).policy
    assert len(exposures(both)) == 2
    assert [each.key for each in new_exposures(one, both)] == [("methods", "debug_setHead")]
    assert new_exposures(both, one) == ()


def paths(*segments: str) -> st.SearchStrategy[str]:
    return st.lists(st.sampled_from(segments), min_size=1, max_size=3).map(
        lambda parts: "/" + "/".join(parts)
    )


PATTERNS = st.builds(str.__add__, paths("a", "v1", "{any}", "{version:v[0-9]}"), st.sampled_from(["", "/**"]))


@given(PATTERNS, paths("a", "v1", "v12"))
def test_a_pattern_intersects_a_path_exactly_if_the_guard_matches_it(pattern: str, path: str) -> None:
    policy = Policy.model_validate(
        {"kind": "http", "form": "rest", "head": {"http": ["get"]}, "methods": {"own": Method(path=pattern)}}
    )
    verdict = validate_request(policy, GuardRequest(method="GET", target=path.encode()))
    expected = parse_path(path) if verdict.document()["verdict"] == "allow" else None
    assert intersection(parse_path(pattern), parse_path(path)) == expected
    assert intersection(parse_path(path), parse_path(pattern)) == expected
