"""Kind `rebased`: the JSON-RPC of IOTA Rebased's full nodes and indexers, which refuse batches.

Only the latest checkpoint is required: it gives height and time, and shows that the node responds. The probe calls
`iota_getCheckpoints` because `iota_getLatestCheckpointSequenceNumber` needs a second request for the time. If the node
lacks that method, `rpc.discover` may list it under another name.

Options: `history` (default true) finds how far back its data goes (`history.py`); `version` (default false)
gets the software version from `rpc.discover`, whose response is about 400 kB."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from nodegate.base.chains import facts_of
from nodegate.chains.rebased import epochs, history
from nodegate.chains.rebased.checkpoints import checkpoints
from nodegate.chains.rebased.history import PROVIDER_RECHECK_SECONDS, RECHECK_SECONDS
from nodegate.errors import Malformed
from nodegate.kinds.adapter import (
    Conversation,
    KindAdapter,
    OptionValidator,
    ProbeResult,
    boolean,
    is_on,
    must_be,
)
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import MAX_STRING_LENGTH, describe_value, optional_quantity
from nodegate.kinds.jsonrpc import Call, parse_single, single
from nodegate.model import Criteria, Instant, Node, Question, Reading, Responses, Scalar, Seconds, Traffic
from nodegate.ports import Conventions

CHAIN_NAMES: Final = {"6364aad5": "IOTA mainnet", "2304aa97": "IOTA testnet"}

CHAIN_CHECK_PROBES: Final = 8
"""A known chain identifier is checked again in one of this many probes."""

VERSION_CHECK_SECONDS: Final = 3600
"""Seconds between two requests for the version. Only `rpc.discover` has it, in a response of about 400 kB."""

_KNOWN_CHAIN = "known_chain"
_KNOWN_VERSION = "known_version"
_VERSION_AT = "version_at"
_KNOWN_METHOD = "known_method"
"""The names of the options in which probes remember a node's chain id, its version and when that was requested, and its
name for `iota_getCheckpoints`. Operators cannot set them."""

METRICS_PORT: Final = facts_of("rebased", "metrics_port", int, 0)
"""The default port of a node's Prometheus metrics."""

PEERS: Final = (
    "IOTA Rebased's nodes do not list their peers. They are p2p-config.seed-peers in the node's fullnode.yaml, and "
    f"the node's page in the dashboard shows what its metrics on port {METRICS_PORT} report"
)

ONLY_GRPC: Final = (
    "this looks like an IOTA node with `enable-jsonrpc-api: false`; try its gRPC port, usually 50051"
)

_NEWEST: Final = Call(method="iota_getCheckpoints", params=(None, 1, True))
_CHAIN: Final = Call(method="iota_getChainIdentifier")
_DISCOVER: Final = Call(method="rpc.discover")
_CHECKPOINTS_METHOD: Final = re.compile(r"iotax?_getCheckpoints(?:V[0-9]{1,3})?")

_RESPONSES = Responses(headers=("x-iota-*",))


class Rebased(KindAdapter):
    kind = "rebased"
    traffic = Traffic(responses=_RESPONSES, affinity=True, counts_hops=True, method_key="method")
    # There are about five checkpoints a second, also when nobody sends anything.
    criteria = Criteria(
        unit="checkpoint",
        max_lag=50,
        max_latency=Seconds(2.0),
        max_head_age=Seconds(60.0),
        chain_names=CHAIN_NAMES,
    )

    conventions = Conventions(
        port=9000,
        headers={"Content-Type": "application/json"},
        policy=(__name__, "rebased.toml"),
        guarded=True,
        label="IOTA Rebased",
        peers=PEERS,
        wrong_port=ONLY_GRPC,
    )

    _options: Mapping[str, OptionValidator] = {
        "history": boolean,
        "version": boolean,
        "metrics_port": must_be("a port", lambda value: type(value) is int and 0 < value < 65536),
    }

    blocks = staticmethod(checkpoints)
    data_checks = "nodegate.chains.rebased.data_checks:RebasedChecks"

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        """Probe an IOTA Rebased node: request its latest checkpoint, then its chain id, history, epoch and version when
        they are due. Only the checkpoint and a chain id that is not yet known are required.

        Values that rarely change are remembered, so most probes are one request.
        """
        options = node.options
        newest = replace(_NEWEST, method=str(options.get(_KNOWN_METHOD, _NEWEST.method)))
        (response,) = yield (single(newest),)
        if response.status == 404 and not node.is_provider:
            # A node without JSON-RPC still serves its health check on that port.
            (health,) = yield (Question(method="GET", path="/health", optional=True),)
            if (health.status, health.body.strip().lower()) == (200, b"up"):
                raise Malformed(ONLY_GRPC)
        reply = parse_single(newest, response)
        document = None
        if (reply.error or "").startswith("error -32601 "):
            (discovery,) = yield (single(_DISCOVER),)
            document = parse_single(_DISCOVER, discovery).result
            if (name := _find_renamed_method(document)) is not None:
                newest = replace(newest, method=name)
                (response,) = yield (single(newest),)
                reply = parse_single(newest, response)
        checkpoint = _newest(reply.value())
        # This is the latest executed checkpoint. The node does not report the network's tip.
        height = _number(checkpoint, "sequenceNumber")
        wanted = {
            _CHAIN: _KNOWN_CHAIN not in options or height % CHAIN_CHECK_PROBES == 0,
            _DISCOVER: is_on(node, "version", default=False) and document is None,
        }
        calls = [call for call, is_wanted in wanted.items() if is_wanted]
        required = () if _KNOWN_CHAIN in options else (_CHAIN,)
        responses = yield tuple(replace(single(call), optional=call not in required) for call in calls)
        results = {call: parse_single(call, each).result for call, each in zip(calls, responses, strict=True)}
        chain = _text(results.get(_CHAIN)) or options.get(_KNOWN_CHAIN)
        time = _number(checkpoint, "timestampMs") / 1000
        interval = PROVIDER_RECHECK_SECONDS if node.is_provider else RECHECK_SECONDS
        learned = yield from history.probe(
            options, height, int(time), interval=interval, history=is_on(node, "history", default=True)
        )
        epoch = optional_quantity(checkpoint.get("epoch"))
        # Find out when the epoch ends. A node's first probe skips this, so that the node starts serving sooner.
        if epoch is not None and _KNOWN_CHAIN in options:
            learned |= yield from epochs.probe(options, epoch, int(time), interval=interval)
        version = _version(results.get(_DISCOVER, document))
        if "version" not in options and not node.is_provider:
            learned |= yield from _occasional_version(options, int(time))
        reading = Reading(
            height=height,
            chain=None if chain is None else str(chain),
            version=version or _text(learned.get(_KNOWN_VERSION)),
            head_time=Instant(time),
            epoch=epoch,
            epoch_due=epochs.due_of(learned),
        )
        reading = history.with_history(reading, learned)
        if newest.method != _NEWEST.method:
            learned[_KNOWN_METHOD] = newest.method
        if reading.chain is not None:
            learned[_KNOWN_CHAIN] = reading.chain
        if learned.items() <= options.items():
            return ProbeResult(reading)
        return ProbeResult(reading, learned)


def _occasional_version(options: Mapping[str, Scalar], time: int) -> Conversation[dict[str, Scalar]]:
    """Request the node's version if that is due at the checkpoint's `time`, and return the learned options for it.

    The first probe skips the request, so that a new node serves sooner. A failed request is not repeated before the
    next interval.
    """
    learned = {name: options[name] for name in (_KNOWN_VERSION, _VERSION_AT) if name in options}
    is_recent = _VERSION_AT in learned and 0 <= time - int(learned[_VERSION_AT]) < VERSION_CHECK_SECONDS
    if is_recent or _KNOWN_CHAIN not in options:
        return learned
    (response,) = yield (replace(single(_DISCOVER), optional=True),)
    version = _version(parse_single(_DISCOVER, response).result)
    return {_VERSION_AT: time} if version is None else {_VERSION_AT: time, _KNOWN_VERSION: version}


def _find_renamed_method(document: Any) -> str | None:
    """Find `iota_getCheckpoints` under another prefix or a later version in an OpenRPC document."""
    methods = dig(document, "methods")
    if not isinstance(methods, list):
        return None
    for method in methods:
        name = dig(method, "name")
        if isinstance(name, str) and _CHECKPOINTS_METHOD.fullmatch(name):
            return name
    return None


def _newest(page: Any) -> Mapping[str, Any]:
    """The checkpoint on a page of size one. A node may append the next one, or omit the end of the page."""
    data = dig(page, "data")
    if not isinstance(data, list):
        raise Malformed(f"{_NEWEST.method}: the result is {describe_value(page)} without a list `data`")
    if not data or not isinstance(data[0], dict):
        raise Malformed(f"{_NEWEST.method}: there is no checkpoint")
    return data[0]


def _number(checkpoint: Mapping[str, Any], name: str) -> int:
    number = optional_quantity(checkpoint.get(name))
    if number is None:
        found = describe_value(checkpoint[name]) if name in checkpoint else "missing"
        raise Malformed(f"{_NEWEST.method}: {name} is {found}, not a number")
    return number


def _text(value: Any) -> str | None:
    if isinstance(value, str) and 0 < len(value) <= MAX_STRING_LENGTH and value.isprintable():
        return value
    return None


def _version(document: Any) -> str | None:
    """The version in an OpenRPC document, which is that of the node's software."""
    return _text(dig(document, "info", "version"))
