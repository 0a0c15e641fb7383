"""IRI API commands: one function each, and the routing table. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final
from zlib import crc32

from nodegate.lab.faults import FaultName
from nodegate.lab.iri import node as iri
from nodegate.lab.iri import transaction
from nodegate.lab.iri.node import Handler, IriNode, Params, error, ok, require_synced, strings, trytes
from nodegate.lab.outcomes import Rejected, Reply, Work
from nodegate.model import Instant, Seconds

Document = dict[str, Any]
_FIND_FIELDS: Final = {"bundles": "bundle", "addresses": "address", "tags": "tag", "approvees": "approvee"}
_GIB = 1024**3
_INVENTED_IOTAS: Final = 1_000_000


# --- the node itself ---


def _get_node_info(node: IriNode, params: Params, now: Instant) -> Document:
    latest = node.latest(now)
    solid = node.height(now)
    legacy = node.profile.release.legacy
    # IRI 1.4 does not report its coordinator, so `appName` is the only sign that it is on the wrong network.
    testnet = legacy and node.has_fault(FaultName.WRONG_CHAIN)
    document: Document = {
        "appName": "IRI Testnet" if testnet else "IRI",
        "appVersion": node.profile.release.app_version,
        "jreAvailableProcessors": 8,
        "jreFreeMemory": 2 * _GIB + int(now * 1_000_003) % _GIB,
        "jreVersion": "1.8.0_252",
        "jreMaxMemory": 8 * _GIB,
        "jreTotalMemory": 4 * _GIB,
        "latestMilestone": node.tangle.hash_of(latest),
        "latestMilestoneIndex": latest,
        "latestSolidSubtangleMilestone": node.hash_of(solid, now),
        "latestSolidSubtangleMilestoneIndex": solid,
        "milestoneStartIndex": node.snapshot(now),
        "neighbors": len(node.neighbors),
        "packetsQueueSize": 0,
        "time": int(now * 1000),
        "tips": len(node.tangle.tips),
        "transactionsToRequest": len(node.tangle.missing),
    }
    if legacy:
        return document
    remote_pow = [] if "attachToTangle" in node.profile.remote_limited else ["RemotePOW"]
    return document | {
        "lastSnapshottedMilestoneIndex": node.snapshot(now),
        "features": ["snapshotPruning", "dnsRefresher", *remote_pow, "WereAddressesSpentFrom"],
        "coordinatorAddress": node.coordinator,
        "dbSizeInBytes": 12 * _GIB,
    }


def _get_node_api_configuration(node: IriNode, params: Params, now: Instant) -> Document:
    return {
        "maxFindTransactions": iri.MAX_FIND,
        "maxRequestsList": iri.MAX_REQUEST_LIST,
        "maxGetTrytes": iri.MAX_TRYTES,
        "maxBodyLength": iri.MAX_BODY_CHARACTERS,
        "testNet": False,
        "milestoneStartIndex": node.snapshot(now),
    }


def _neighbor(node: IriNode, uri: str, now: Instant) -> Document:
    scheme, _, address = uri.partition("://")
    seen = sent = 0
    if _resolves(uri):
        seen = node.neighbor_height(uri, now)
        sent = node.tangle.height(now) - node.joined.get(uri, 0)
    share = 2 + crc32(uri.encode()) % 7  # vary the traffic between neighbours
    return {
        "address": address if _resolves(uri) else "",
        "domain": address.rpartition(":")[0],
        "numberOfAllTransactions": seen * share * 3,
        "numberOfRandomTransactionRequests": seen // 3,
        "numberOfNewTransactions": seen * share,
        "numberOfInvalidTransactions": 0,
        "numberOfStaleTransactions": seen // 100,
        "numberOfSentTransactions": sent * 6,
        "numberOfDroppedSentPackets": 0,
        "connectionType": scheme,
        "connected": _resolves(uri),
    }


def _resolves(uri: str) -> bool:
    return not uri.rpartition(":")[0].endswith(".invalid")


def _add_neighbors(node: IriNode, params: Params, now: Instant) -> Document:
    """addNeighbors as in IRI 1.8: accepts only TCP, refuses silently, and counts existing neighbours as added."""
    uris = [uri for uri in strings(node, params, "uris") if _is_uri(uri) and uri.startswith("tcp://")]
    for uri in uris:
        if uri not in node.neighbors and len(node.neighbors) < iri.MAX_NEIGHBORS:
            node.neighbors.append(uri)
            node.joined[uri] = node.tangle.height(now)
    return {"addedNeighbors": sum(uri in node.neighbors for uri in uris)}


def _remove_neighbors(node: IriNode, params: Params, now: Instant) -> Document:
    uris = strings(node, params, "uris")
    before = len(node.neighbors)
    node.neighbors = [uri for uri in node.neighbors if uri not in uris or not _resolves(uri)]
    return {"removedNeighbors": before - len(node.neighbors)}


def _is_uri(uri: str) -> bool:
    scheme, _, rest = uri.partition("://")
    host, _, port = rest.rpartition(":")
    return scheme in {"tcp", "udp"} and bool(host) and port.isascii() and port.isdigit()


def _set_api_rate_limit(node: IriNode, params: Params, now: Instant) -> Document:
    iri.integer(node, params, "limit")
    return {}


# --- reading the tangle ---


def _find_transactions(node: IriNode, params: Params) -> Work:
    wanted = {
        name: _tags(node, params) if name == "tags" else iri.hashes(node, params, name)
        for name in _FIND_FIELDS
        if name in params
    }
    if not wanted:
        raise iri.invalid(node, "Invalid parameters")

    def run(now: Instant) -> Reply:
        found = set.intersection(*(_find(node, name, values) for name, values in wanted.items()))
        return ok(hashes=sorted(name for name in found if node.find_transaction(name, now)))

    return Work(run=run)


def _find(node: IriNode, name: str, values: list[str]) -> set[str]:
    found = node.tangle.find(_FIND_FIELDS[name], values)
    # If no transaction has one of the requested tags, search the transactions' `obsoleteTag` field instead.
    if not found and name == "tags":
        return node.tangle.find("obsolete tag", values)
    return found


def _tags(node: IriNode, params: Params) -> list[str]:
    tags = [tag.ljust(27, "9") for tag in strings(node, params, "tags")]
    if any(not tag.strip("9") for tag in tags):
        raise iri.invalid(node, "Invalid tag input")
    return [tag[:27] for tag in tags]


def _get_trytes(node: IriNode, params: Params) -> Work:
    # A transaction that the node does not have reads as all nines.
    names = strings(node, params, "hashes", 81)

    def run(now: Instant) -> Reply:
        found = (node.find_transaction(name, now) or transaction.GENESIS for name in names)
        return ok(trytes=[each.trytes for each in found])

    return Work(run=run)


def _get_balances(node: IriNode, params: Params, now: Instant) -> Document:
    tangle = node.tangle
    addresses = strings(node, params, "addresses", 81)
    tips = []
    if "tips" in params:
        tips = strings(node, params, "tips", 81)
    if node.profile.release.legacy and not 0 < iri.integer(node, params, "threshold") <= 100:
        raise Rejected(error("Illegal 'threshold'"))
    for tip in tips:
        if tangle.get(tip) is None:
            raise Rejected(error(f"Tip not found: {tip}"))
    if tips and not tangle.is_consistent(tips):
        raise Rejected(error("Tips are not consistent"))
    solid = node.height(now)
    pending = tangle.changes(tips) or {}
    balances = [tangle.balance(address, solid) + pending.get(address, 0) for address in addresses]
    if node.has_fault(FaultName.WRONG_STATE):
        balances = [balance + _INVENTED_IOTAS for balance in balances]
    return {
        "balances": list(map(str, balances)),
        "references": tips or [tangle.hash_of(solid)],
        "milestoneIndex": solid,
    }


def _were_addresses_spent_from(node: IriNode, params: Params, now: Instant) -> Document:
    return {"states": [address in node.tangle.spent for address in strings(node, params, "addresses", 81)]}


def _get_inclusion_states(node: IriNode, params: Params, now: Instant) -> Document:
    legacy = node.profile.release.legacy
    confirmed = node.tangle.confirmed
    names = strings(node, params, "transactions", 81)
    tips = []
    if legacy:
        tips = strings(node, params, "tips", 81)
    require_synced(node, now)
    if any(node.tangle.get(tip) is None for tip in tips):
        raise Rejected(error("One of the tips is absent"))
    if legacy:
        limit = max((confirmed.get(tip, 0) for tip in tips), default=0)
    else:
        limit = node.height(now)
    pending = node.tangle.pending(tips)
    return {"states": [name in pending or 0 < confirmed.get(name, 0) <= limit for name in names]}


def _check_consistency(node: IriNode, params: Params, now: Instant) -> Document:
    tails = strings(node, params, "tails", 81)
    require_synced(node, now)
    for tail in tails:
        stored = node.tangle.get(tail)
        if stored is None:
            raise Rejected(error(f"Invalid transaction, missing: {tail}"))
        if not node.tangle.is_solid(tail):
            return {"state": False, "info": f"tails are not solid (missing a referenced tx): {tail}"}
        if stored.current_index != 0:
            raise Rejected(error(f"Invalid transaction, not a tail: {tail}"))
        if not node.tangle.bundle_of(stored):
            return {"state": False, "info": f"tails are not consistent (bundle is invalid): {tail}"}
    if not node.tangle.is_consistent(tails):
        reason = "would lead to inconsistent ledger state or below max depth"
        return {"state": False, "info": f"tails are not consistent ({reason})"}
    return {"state": True, "info": ""}


# --- writing to the tangle ---


def _get_transactions_to_approve(node: IriNode, params: Params) -> Work:
    reference = None
    if "reference" in params:
        reference = trytes(node, params, "reference", 81)
    depth = iri.integer(node, params, "depth")

    def is_old(now: Instant) -> bool:
        age = None
        if reference is not None:
            age = node.tangle.age_of(reference)
        return age is not None and 0 < age < node.height(now) - min(depth, iri.MAX_DEPTH)

    def hold(now: Instant) -> Seconds:
        if node.profile.stall and is_old(now):
            return node.profile.stall
        return node.profile.walk

    def run(now: Instant) -> Reply:
        legacy = node.profile.release.legacy
        if depth < 0 or (depth > iri.MAX_DEPTH and not legacy) or (legacy and depth == 0 and not reference):
            return error("Invalid depth input")
        require_synced(node, now)
        known = reference is None or node.tangle.age_of(reference) is not None
        if not known and not legacy:
            return error("reference transaction not found")
        if is_old(now) and not node.profile.stall:
            return error("reference transaction is too old")
        return _select_tips(node, reference if known else None, now)

    return Work(run=run, hold=hold)


def _select_tips(node: IriNode, reference: str | None, now: Instant) -> Reply:
    """Select two transactions to approve, oldest tips first so that none is orphaned."""
    tangle = node.tangle
    trunk = tangle.hash_of(node.height(now))
    if tangle.get(trunk) is None:
        trunk = tangle.hash_of(tangle.height(now))
    tips = (tip for tip in tangle.tips if tip != trunk and tangle.is_solid(tip))
    branch = next((tip for tip in tips if tangle.is_consistent([tip, trunk])), trunk)
    if reference is not None and tangle.get(reference) is not None:
        branch = reference
    return ok(trunkTransaction=trunk, branchTransaction=branch)


def _attach_to_tangle(node: IriNode, params: Params) -> Work:
    trunk = trytes(node, params, "trunkTransaction", 81)
    branch = trytes(node, params, "branchTransaction", 81)
    iri.integer(node, params, "minWeightMagnitude")
    bodies = strings(node, params, "trytes", transaction.TRANSACTION_TRYTES)
    done: list[str] = []

    def steps(now: Instant) -> Iterator[None]:
        previous = None
        for index, body in enumerate(bodies):
            new = transaction.attached(
                body,
                trunk=previous or trunk,
                branch=trunk if previous else branch,
                milliseconds=int(now * 1000),
                nonce=transaction.fake_trytes(f"{node.name}/nonce/{now}/{index}", 27),
            )
            previous = transaction.hash_of(new)
            done.append(new)
            yield

    return Work(
        run=lambda now: ok(trytes=done[::-1]),
        hold=lambda now: Seconds(node.profile.work * len(bodies)),
        steps=steps,
        interrupted=lambda: ok(trytes=[]),
    )


def _interrupt_attaching(node: IriNode, params: Params) -> Work:
    del node, params
    return Work(run=lambda now: ok(), interrupts=True)


def _store_work(node: IriNode, bodies: list[str], *, broadcast: bool) -> Work:
    def steps(now: Instant) -> Iterator[None]:
        for body in bodies:
            node.tangle.add(body, node.name, now if broadcast else None)
            yield

    return Work(run=lambda now: ok(), steps=steps)


def _broadcast_transactions(node: IriNode, params: Params) -> Work:
    bodies = strings(node, params, "trytes", transaction.TRANSACTION_TRYTES)
    # The real node's pipeline silently drops invalid transactions.
    return _store_work(node, [body for body in bodies if _validation_error(body) is None], broadcast=True)


def _store_transactions(node: IriNode, params: Params) -> Work:
    try:
        bodies = strings(node, params, "trytes", transaction.TRANSACTION_TRYTES)
    except Rejected as rejected:
        text = next(iter(rejected.reply.document.values()), "null")
        raise Rejected(error(f"Error: {text}")) from rejected
    for body in bodies:
        if (problem := _validation_error(body)) is not None:
            raise Rejected(error(f"Error: {problem}"))
    return _store_work(node, bodies, broadcast=False)


def _validation_error(body: str) -> str | None:
    """The reason why nodes reject this transaction, or None."""
    if abs(transaction.value_of(transaction.field(body, "value"))) > transaction.SUPPLY:
        return "Invalid transaction value"
    if transaction.field(body, "trunk") == transaction.NULL_HASH == transaction.field(body, "branch"):
        return "Invalid transaction: not attached"
    return None


def _as_handler(command: Callable[[IriNode, Params, Instant], Document]) -> Handler:
    return lambda node, params: Work(run=lambda now: ok(**command(node, params, now)))


_SIMPLE_COMMANDS: Final[Mapping[str, Callable[[IriNode, Params, Instant], Document]]] = {
    "addNeighbors": _add_neighbors,
    "checkConsistency": _check_consistency,
    "getBalances": _get_balances,
    "getInclusionStates": _get_inclusion_states,
    "getMissingTransactions": lambda node, params, now: {"hashes": list(node.tangle.missing)},
    "getNeighbors": lambda node, params, now: {
        "neighbors": [_neighbor(node, uri, now) for uri in node.neighbors]
    },
    "getNodeAPIConfiguration": _get_node_api_configuration,
    "getNodeInfo": _get_node_info,
    "getTips": lambda node, params, now: {"hashes": list(node.tangle.tips)},
    "removeNeighbors": _remove_neighbors,
    "setApiRateLimit": _set_api_rate_limit,
    "wereAddressesSpentFrom": _were_addresses_spent_from,
}
"""The handlers, by command name, of the IRI commands whose parameters need no check before the request is queued."""

COMMANDS: Final[Mapping[str, Handler]] = {
    **{name: _as_handler(answer) for name, answer in _SIMPLE_COMMANDS.items()},
    "attachToTangle": _attach_to_tangle,
    "broadcastTransactions": _broadcast_transactions,
    "findTransactions": _find_transactions,
    "getTransactionsToApprove": _get_transactions_to_approve,
    "getTrytes": _get_trytes,
    "interruptAttachingToTangle": _interrupt_attaching,
    "storeTransactions": _store_transactions,
}
