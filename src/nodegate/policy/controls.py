"""Lists the methods and REST routes that administer a node, such as `admin_addPeer`, and finds those that a policy
opens to clients. Pure.

The lists are taken from each node software's source code and manual. They are used to warn the operator, who may still
allow these methods.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import translate
from functools import lru_cache
from typing import NamedTuple

from nodegate.policy.patterns import PathRule, intersection, parse_path
from nodegate.policy.values import UNLISTED, Method, Policy

_EVM: Mapping[str, str | None] = {
    # These harmless reads would match the patterns below. They come first, because the first match counts.
    "hardhat_metadata anvil_metadata *_getAutomine anvil_getIntervalMining personal_ecRecover": None,
    "admin_*": "manages or reveals the node's peers, listeners and files",
    "personal_* account_* wallet_* eth_sendTransaction* eth_sendUnsignedTransaction eth_resend eth_sign*"
    " parity_*Account* parity_sign* parity_postTransaction": "uses or manages the node's accounts",
    "miner_* eth_submitWork eth_submitHashrate": "controls block production",
    "engine_* reth_newPayload reth_forkchoiceUpdated testing_*": "decides which chain the node follows",
    "clique_propose clique_discard *bft_proposeValidatorVote *bft_discardValidatorVote": (
        "casts the node's votes on validators"
    ),
    "perm_* plugins_* parity_set* parity_*Peer* debug_getConfigValue": (
        "changes or reveals the node's configuration"
    ),
    "anvil_* hardhat_* evm_* ganache_* tenderly_set* tenderly_add* dev_*": (
        "rewrites the state of a development chain"
    ),
    "debug_setHead debug_resetHead debug_deleteChainSlice debug_resync* debug_sync": (
        "rewinds the node's chain or makes it sync again"
    ),
    "debug_chaindbCompact debug_insertReceipts debug_migrateReceipts debug_setTrieFlushInterval": (
        "changes the node's database"
    ),
    "debug_clearTxpool txpool_clear*": "empties the node's transaction pool",
    "debug_*Profile* debug_*GoTrace debug_*ToFile debug_*FromFile debug_getBadBlocks": (
        "can read or write files on the node's machine"
    ),
    "debug_trace* debug_getRaw* debug_getModifiedAccounts* debug_account* debug_storageRangeAt debug_preimage"
    " debug_executionWitness* debug_intermediateRoots debug_simulateV1 debug_codeByHash debug_chainConfig"
    " debug_getBlockAccessList debug_getBlockRlp debug_getHeaderRlp debug_printBlock debug_dumpBlock"
    " debug_getAccessibleState debug_batchSendRawTransaction": None,
    # Each node implementation adds its own debug methods, so all are assumed to control the node unless known to be
    # reads.
    "debug_*": "can change or reveal the internals of the node's process",
}
"""The methods that control an EVM node, as shell patterns, with what they do; None marks harmless ones. It covers
Geth, Erigon, Nethermind, Besu, Reth, Anvil and Hardhat."""

_IRI: Mapping[str, str | None] = {
    "addNeighbors removeNeighbors getNeighbors": "manages or reveals the node's neighbours",
    "interruptAttachingToTangle": "aborts the proof of work of all clients",
    "setApiRateLimit": "changes the node's rate limit",
}

_BITCOIN: Mapping[str, str | None] = {
    "sendrawtransaction signrawtransactionwithkey signmessagewithprivkey": None,
    "stop logging setmocktime mockscheduler debuglevel getrpcinfo getmemoryinfo": (
        "stops the node, or changes or reveals the internals of its process"
    ),
    "addnode node addconnection addpeeraddress disconnectnode setban clearbanned listbanned setnetworkactive"
    " getpeerinfo getaddednodeinfo getblockfrompeer sendmsgtopeer": "manages or reveals the node's peers",
    "invalidateblock reconsiderblock preciousblock": "decides which chain the node follows",
    "generate* setgenerate prioritisetransaction": "controls block production",
    "pruneblockchain loadtxoutset dumptxoutset savemempool importmempool": (
        "changes the node's database, or reads or writes files on its machine"
    ),
    "*wallet* send* sign* import* dump* *bumpfee fundrawtransaction abandontransaction lockunspent keypoolrefill"
    " sethdseed setlabel settxfee gethdkeys getnewaddress getrawchangeaddress getaddressinfo getbalance* getreceivedby*"
    " gettransaction rescanblockchain list*": "uses or manages the node's wallets",
}
"""The methods that control Bitcoin Core or btcd, as shell patterns, with what they do; None marks harmless ones."""

_COMETBFT: Mapping[str, str | None] = {
    "dial_seeds dial_peers net_info dump_consensus_state": "manages or reveals the node's peers",
    "unsafe_*": "empties the node's mempool, or writes files on its machine",
}

_METHODS = {"bitcoin": _BITCOIN, "cometbft": _COMETBFT, "evm": _EVM, "iri": _IRI}
"""The tables of methods that control a node, by kind. IOTA Rebased has none: its admin API listens on a port of its
own."""

_UNLISTED_CONTROLS = {"bitcoin": "stop and sendtoaddress", "evm": "debug_setHead, admin_* and personal_*"}
"""Examples of node control methods to quote in warnings, for the kinds whose shipped policy does not list them all."""


class _Routes(NamedTuple):
    """A group of REST routes that control a node."""

    paths: str
    """The routes' path patterns, separated by spaces."""
    http: frozenset[str]
    """The HTTP methods with which the routes control the node."""
    effect: str
    """What a call does to the node, as a phrase for warnings."""
    routine: bool = False
    """True if ordinary clients need the routes, so that `restricted = true` is enough protection."""


_WRITES = frozenset({"post", "put", "patch", "delete"})
_ALL = _WRITES | {"get"}

_ROUTES: Mapping[str, Sequence[_Routes]] = {
    "hornet": (
        _Routes("/api/core/v2/peers/** /api/v1/peers/**", _ALL, "manages or reveals the node's peers"),
        _Routes("/api/core/v2/control/** /api/v1/control/**", _ALL, "prunes the database or writes snapshots"),
        _Routes(
            "/api/core/v2/whiteflag /api/debug/** /api/plugins/debug/**", _ALL, "runs the node's debug operations"
        ),
        _Routes(
            "/api/participation/v1/admin/** /api/plugins/participation/admin/** /api/plugins/spammer/**", _ALL,
            "manages the node's plug-ins",
        ),
    ),
    "beacon": (
        _Routes(
            "/eth/v1/validator/prepare_beacon_proposer /eth/v1/validator/register_validator"
            " /eth/v1/validator/beacon_committee_subscriptions /eth/v1/validator/sync_committee_subscriptions", _WRITES,
            "sets validators' fee recipients or the node's subnets", routine=True,
        ),
        _Routes(
            "/eth/v1/keystores /eth/v1/remotekeys /eth/v1/validator/{pubkey:0x[0-9a-fA-F]+}/**", _ALL,
            "manages validators' keys, fee recipients and exits",
        ),
        _Routes(
            "/lighthouse/database/** /lighthouse/compaction /lighthouse/finalize /lighthouse/custody/**", _WRITES,
            "changes the node's database",
        ),
        _Routes(
            "/lighthouse/add_peer /lighthouse/remove_peer /teku/v1/admin/add_peer /prysm/node/trusted_peers/**"
            " /prysm/v1/node/trusted_peers/**", _WRITES, "manages the node's peers",
        ),
        _Routes(
            "/teku/v1/admin/** /nimbus/v1/chronicles/settings /nimbus/v1/graffiti /eth/v1/lodestar/**", _WRITES,
            "changes the settings or internals of the node's process",
        ),
    ),
}  # fmt: skip
"""The REST routes that control a node, by kind. For beacon nodes, they include the keymanager API, and routes
specific to Lighthouse, Teku, Nimbus, Prysm and Lodestar."""


@dataclass(frozen=True, slots=True)
class Exposure:
    """A way in which a policy lets clients control a node: the policy key that allows it, and what clients can do."""

    key: tuple[str, ...]
    effect: str

    def __str__(self) -> str:
        return f"{'.'.join(self.key)}: {self.effect}"


def exposures(policy: Policy) -> tuple[Exposure, ...]:
    """Return the policy's settings that let clients control a node. Methods limited to specific API keys are left
    out."""
    found = [
        Exposure(("methods", name), f"controls the node: it {effect}")
        for name, method in policy.methods.items()
        if not method.deny and not needs_named_key(policy, name) and (effect := control_of(policy, name))
    ]
    if examples := _UNLISTED_CONTROLS.get(policy.kind):
        effect = f"lets through methods that control the node, such as {examples}"
        if policy.default == "allow" and not policy.unlisted.deny and not _keys_name_methods(policy):
            found.append(Exposure(("default",), effect))
        if policy.has_tunnel:
            found.append(Exposure(("head", "websocket"), effect))
    return tuple(found)


def new_exposures(before: Policy, after: Policy) -> tuple[Exposure, ...]:
    """Return the ways to control a node that a policy change newly opens to clients. An operator must confirm them."""
    known = exposures(before)
    return tuple(each for each in exposures(after) if each not in known)


def control_of(policy: Policy, name: str) -> str | None:
    """How the method controls a node, such as "manages the node's peers"; None if it is not known to."""
    method = policy.method(name)
    if policy.form != "rest":
        effect = _control_by_name(policy.kind, name)
    elif name in policy.methods:
        effect = ", and ".join(dict.fromkeys(_controls_by_path(policy, name)))
    else:
        effect = None
    if effect:
        return effect
    if method.class_ == "admin":
        return "is an admin method"
    return None


def reserved_methods(policy: Policy) -> tuple[str, ...]:
    """Return the allowed methods that control a node, such as `admin_addPeer`, which the guard must refuse unless the
    caller's API key lists them by name.

    The result is empty unless the policy requires an API key, and every key in it has a method allowlist. Such a policy
    may allow control methods without a warning, because only chosen keys can call them. A key created later with
    `nodegate keys`, and without an allowlist, must not gain them.
    """
    if not _keys_name_methods(policy):
        return ()
    names = [name for name, method in policy.methods.items() if not method.deny and control_of(policy, name)]
    if policy.default == "allow":
        names.append(UNLISTED)
    return tuple(names)


def needs_named_key(policy: Policy, name: str) -> bool:
    """True if only API keys whose allowlist names the method may call it, and the policy has such a key."""
    return _keys_name_methods(policy) and any(
        policy.is_named(name, key.methods or ()) for key in policy.keys.values()
    )


def _keys_name_methods(policy: Policy) -> bool:
    keys = policy.keys.values()
    return policy.client.key_required and bool(keys) and all(key.methods is not None for key in keys)


# The result is cached because validating and compiling a policy each look up all its methods.
@lru_cache(maxsize=1024)
def _control_by_name(kind: str, name: str) -> str | None:
    for patterns, effect in _METHODS.get(kind, {}).items():
        # Some nodes ignore the case of a method's name.
        if _any_of(patterns).fullmatch(name.lower()):
            return effect
    return None


@lru_cache
def _any_of(patterns: str) -> re.Pattern[str]:
    """One expression for wildcard patterns that are separated by spaces. One for each would be slow to compile."""
    return re.compile("|".join(map(translate, patterns.lower().split())))


def _controls_by_path(policy: Policy, name: str) -> Iterator[str]:
    """Yield a description, such as "manages the node's peers", for each route that controls a node and that the REST
    method `name` opens to clients. Routes that an earlier method matches first are skipped."""
    method = policy.methods[name]
    order = sorted(policy.methods, key=lambda each: not _path(policy.methods[each]).literal)
    earlier = [policy.methods[each] for each in order[: order.index(name)]]
    for routes in _ROUTES.get(policy.kind, ()):
        for text in routes.paths.split():
            matched = intersection(_path(method), parse_path(text))
            if matched is None or (routes.routine and method.restricted):
                continue
            taken = (each.http for each in earlier if intersection(_path(each), matched) == matched)
            if routes.http.intersection(method.http).difference(*taken):
                yield routes.effect


def _path(method: Method) -> PathRule:
    return parse_path(method.path or "/")
