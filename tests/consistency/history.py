"""What clients observed, and the violations found in it. Times are seconds since the run began."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, StrEnum, auto


class Guarantee(StrEnum):
    VALID = "Valid"
    MONOTONIC = "Monotonic"
    SHARED = "Shared"
    READ_YOUR_WRITES = "Read your writes"
    COMPLETE = "Complete or an error"
    CONTAINED = "Contained"
    EJECTION = "Ejection needs proof"
    JUDGED = "A node that is known to be wrong or behind does not serve"


class Harm(StrEnum):
    """What clients suffer although no guarantee rules it out."""

    WRONG_TO_OWN = "Wrong responses to the wrong node's own clients"
    WRONG_TO_OTHERS = "Wrong responses to other clients"
    AVOIDABLE_ERROR = "Avoidable errors"
    LOST_WITH_RELAY = "Calls in flight on a WebSocket of a killed relay"
    LOST_WITH_GATEWAY = "Older results after the death of the client's home gateway"
    UNNOTICED_REORG = "Older results before the gateway could notice a reorg"


class Exemption(StrEnum):
    """Why the checker accepts what one correct node would not do."""

    LOST_STATE = "Exempt: reads after state whose node died before its head was seen"
    LOST_BLOCK = "Exempt: lookups in a block that only a failed node had"
    LOST_WRITE = "Exempt: missing writes that only a failed node had"
    LATE_EJECTION = "Exempt: findings after the ejection of a node that had just returned"
    PAUSE = "Exempt: findings after the simulated nodes' process was paused"


class Read(Enum):
    """What a response says about the block that it reveals."""

    HEAD = auto()
    """It is the head: a read at `latest`, a block number."""
    CANONICAL = auto()
    """It is on the canonical chain: a block by number, a receipt, logs."""
    KNOWN = auto()
    """It exists, but may be orphaned: a block by hash, a notification."""


@dataclass(frozen=True, slots=True)
class Defect:
    """A result that no correct node returns for its call, whatever that node's head."""

    guarantee: Guarantee
    text: str
    block: str | None = None
    """The block whose data is wrong; see `Truth.record_wrong_response`."""


@dataclass(frozen=True, slots=True)
class Expiry:
    """A result shows its age only by what it lacks, as an empty list of logs does."""

    version: int
    """The last version of the chain at which it is correct."""
    defect: Defect
    """What is wrong with it afterwards."""


@dataclass(slots=True, kw_only=True)
class Operation:
    """One call with its response, or one notification. The calls of a batch share their times."""

    client: str
    call: str
    """The method and its arguments, for counterexamples."""
    invoked: float
    completed: float
    via: str = ""
    """The transport and the cache status, for counterexamples."""
    error: str | None = None
    """Errors are counted, but violate no guarantee."""
    able_nodes: frozenset[str] | None = None
    """After an error, the nodes that had the data for this call. None: unknown, so all count."""
    needed_nodes: int = 1
    """How many of those it takes to serve the call: more than one for a quorum read."""
    read: Read = Read.KNOWN
    block: str | None = None
    """The id of the block that the response reveals."""
    height: int | None = None
    """Instead of `block`, if the response reveals only the height of the head."""
    names_block: bool = True
    """False if only the simulation reveals the block, so that a gateway cannot know which one the client has seen."""
    is_state: bool = False
    """The response is a value of the state. It binds its client, but names nothing that others could look up."""
    missing: str | None = None
    """The response was null or 404, and this is the id of the block that contains what was looked up."""
    missing_write: str | None = None
    """The response does not reflect this write, which was acknowledged before the call."""
    writer: str | None = None
    """The client that sent `missing_write`; None stands for this one."""
    defect: Defect | None = None
    expiry: Expiry | None = None
    session_since: float | None = None
    """When the WebSocket that the call uses was opened; None if it uses none."""


@dataclass(frozen=True, slots=True)
class Ejection:
    """The target took a node out of service."""

    node: str
    at: float
    reason: str
    for_wrong_data: bool
    for_lag: bool = False


@dataclass(frozen=True, slots=True)
class HealthEvent:
    """A gateway's event of this `kind`: a new status of one of the `nodes`, or those whose changes it now withholds."""

    kind: str
    at: float
    nodes: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Violation:
    guarantee: Guarantee | Harm
    rule: str
    """A constant phrase, by which reports group the violations of a guarantee."""
    counterexample: tuple[str, ...]
    """A few lines, in the order of events."""
    seed: int = 0
    operation: Operation | None = None
    """The one that breaks the rule, if it is a single response."""
    known_since: float | None = None
    """When the same client saw or wrote what that response lacks."""
