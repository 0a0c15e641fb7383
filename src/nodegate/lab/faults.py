"""Faults that can be injected into a lab node, and their JSON form. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Any, Final, Literal, Self

from pydantic import Field, TypeAdapter, ValidationError

from nodegate.base.documents import Document, faults_of
from nodegate.errors import BadDocument
from nodegate.model import Seconds


class FaultName(StrEnum):
    """The faults, each with a `description` for operators and the names of its `parameters`."""

    description: str
    parameters: frozenset[str]

    def __new__(cls, name: str, description: str = "", *takes: str) -> Self:
        fault = str.__new__(cls, name)
        fault._value_ = name
        fault.description = description
        fault.parameters = frozenset(takes)
        return fault

    SLOW = "slow", "delays every response", "seconds"
    HANG = "hang", "accepts connections and never responds"
    REFUSE = "refuse", "refuses connections and resets open ones"
    LAG = "lag", "has processed fewer milestones (blocks) than it knows of", "milestones"
    FROZEN = "frozen", "stalls at its current height", "seconds"
    LIE = "lie", "claims a height that no other node has", "milestones"
    GARBAGE = "garbage", "responds with meaningless bytes", "layer"
    WRONG_CHAIN = "wrong-chain", "belongs to another network"
    ERROR = "error", "fails every request with a server error", "status"
    MISSING_DATA = (
        "missing-data",
        "fails reads of state, logs and receipts for lack of data (EVM)",
        "software",
    )
    INTERNAL_ERROR = "internal-error", "fails those reads with an internal error (EVM)", "software"
    PLAN_EXHAUSTED = "plan-exhausted", "refuses those reads with status 402, like a provider (EVM)"
    HALF = "half", "closes the connection in the middle of the response"
    SNAPSHOT = "snapshot", "has processed no milestone since its snapshot (IRI)"
    SILENT = "silent", "some of its neighbours stop sending (IRI)", "neighbours"
    UNHEALTHY = "unhealthy", "reports itself unhealthy (HORNET)"
    PRUNED = "pruned", "has pruned old blocks (Bitcoin, CometBFT, EVM, HORNET, IOTA Rebased)", "milestones"
    RESTORED = (
        "restored",
        "has no history from before its snapshot, but has rebuilt its indexes of current state (IOTA Rebased)",
        "milestones",
    )
    RESTORED_BARE = (
        "restored-bare",
        "is restored without those indexes, as before iota-node 1.36, so balances are too low (IOTA Rebased)",
        "milestones",
    )
    PRUNED_CACHED = (
        "pruned-cached",
        "is pruned, but still returns old transactions, without their checkpoints (IOTA Rebased)",
        "milestones",
    )
    NO_INDEXES = "no-indexes", "has no indexes, so no balances or queries (IOTA Rebased before 1.36)"
    UNPLUGGED = "unplugged", "has lost its plug-ins (HORNET)"
    FORK = "fork", "replaces its last two blocks and continues on its own chain, at the others' height"
    NO_LOGS = "no-logs", "has lost its index: returns no logs and no receipts (EVM)"
    WRONG_STATE = "wrong-state", "returns wrong balances (EVM, IRI)"
    FALSE_FINALITY = "false-finality", "calls its latest block finalized (EVM, beacon)"
    LATE = "late", "gets each block late without knowing it, and cuts log ranges off at its head", "seconds"
    ABSURD = "absurd", "returns receipts with an absurd block number (EVM)"
    PRUNED_STATE = (
        "pruned-state",
        "has only recent state (EVM, CometBFT) or objects (IOTA Rebased)",
        "milestones",
    )
    PRUNED_INDEX = (
        "pruned-index",
        "finds only recent transactions by their hashes (CometBFT, EVM)",
        "milestones",
    )
    PRUNED_BLOBS = "pruned-blobs", "returns an empty list for all but recent blobs (beacon)", "milestones"
    WRITE_ONLY = "write-only", "serves nothing but transactions, like a sequencer (EVM)"
    NO_BLOBS = "no-blobs", "stores too few data columns to serve blobs (beacon)"
    NO_BUILDER = "no-builder", "rejects builder registrations (beacon)"
    DEAD_EXECUTION = (
        "dead-execution",
        "fails to build blocks, but reports its execution client online (beacon)",
    )
    CHECKPOINT_SYNCED = (
        "checkpoint-synced",
        "lacks older blocks, and computes wrong states for them (beacon)",
        "milestones",
    )
    STALL = "stall", "serialised commands block on a held lock"


Layer = Literal["body", "wire"]
_DEFAULT_SECONDS: Final = Seconds(2.0)
_DEFAULTS: Final[Mapping[str, Mapping[str, Any]]] = {
    FaultName.FROZEN: {"seconds": 0.0},
    FaultName.LIE: {"milestones": 1_000_000},
}
"""Per-fault overrides of the parameter defaults."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """A fault to inject into a lab node. Each fault uses only some of the parameters, and ignores the rest.

    On an EVM node, `milestones` is a number of blocks. For the fault `garbage`, `layer` selects what is corrupted: only
    the body of a valid HTTP response, or the whole response.
    """

    name: FaultName
    seconds: Annotated[Seconds, Field(strict=True, ge=0, le=3600)] = _DEFAULT_SECONDS
    milestones: Annotated[int, Field(strict=True, ge=1, le=1_000_000_000)] = 20
    status: Annotated[int, Field(strict=True, ge=500, le=599)] = 503
    layer: Layer = "body"
    # The client whose error messages are imitated.
    software: Literal["geth", "erigon", "nethermind", "besu", "reth"] = "geth"
    neighbours: Annotated[int, Field(strict=True, ge=1, le=1000)] = 1

    def document(self) -> dict[str, Any]:
        return {"fault": self.name.value} | {key: getattr(self, key) for key in sorted(self.name.parameters)}


_FAULT: Final = TypeAdapter(Fault)


def parse_fault(data: object, *, file: str = "lab") -> Fault:
    """Parse `{"fault": NAME, …parameters}`. Raises BadDocument, with the key, for a bad name or parameter."""
    given = dict(data) if isinstance(data, Mapping) else {}
    source = Document(file=file, data=given, lines={})
    name = next((known for known in FaultName if known == given.get("fault")), None)
    if name is None:
        raise BadDocument([source.fault(["fault"], f"not one of {', '.join(FaultName)}")])
    if unknown := sorted(given.keys() - {"fault"} - name.parameters):
        raise BadDocument(source.fault([key], f"the fault {name} does not take this") for key in unknown)
    parameters = {key: value for key, value in given.items() if key != "fault"}
    try:
        return _FAULT.validate_python({"name": name, **_DEFAULTS.get(name, {}), **parameters})
    except ValidationError as error:
        raise BadDocument(faults_of(error, source)) from error


def fault(name: FaultName | str, **parameters: float | int | str) -> Fault:
    """Shorthand for Python callers: `fault("lag", milestones=20)`. Raises BadDocument."""
    return parse_fault({"fault": str(name), **parameters})
