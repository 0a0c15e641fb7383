"""How the releases of `iota-node` that the lab imitates differ. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

INPUT_ERROR: Final = "Error checking transaction input objects: "
UNKNOWN_OBJECT: Final = (
    "Could not find the referenced object {ref.id} at version Some(SequenceNumber({ref.version}))"
)

_REFUSED: Final = "Transaction execution failed due to issues with transaction inputs, please review the errors and try again:"
_UNKNOWN_CHECKPOINT: Final = "Verified checkpoint not found for sequence number: {number}"
_SPENT: Final = (
    "Object ID {ref.id} Version {ref.version:#x} Digest {ref.digest} is not available for consumption, "
    "current version: {current:#x}"
)
_REFERENCE: Final = "({ref.id}, SequenceNumber({ref.version}), o#{ref.digest})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """The behaviour and the error message templates of one release of `iota-node`.

    The templates named `query_*` and `dry_run_*` omit the common prefix `INPUT_ERROR`, which is added when they are
    used."""

    version: str
    missing_methods: frozenset[str]
    refuses_unknown_events: bool
    """`iota_getEvents` fails for an unknown transaction, instead of returning no events."""
    pruned_checkpoint: str
    pruned_events: str
    query_unsupported: str
    query_unknown_checkpoint: str
    dry_run_unknown_object: str
    dry_run_spent_object: str
    execution_refused: str
    execution_spent_object: str


DEFAULT_RELEASE: Final = "1.21"
RELEASES: Final[Mapping[str, Release]] = {
    "1.21": Release(
        version="1.21.0",
        missing_methods=frozenset(),
        refuses_unknown_events=False,
        pruned_checkpoint=_UNKNOWN_CHECKPOINT,
        pruned_events="Could not find the referenced transaction events [TransactionDigest({transaction})].",
        query_unsupported="Feature is not supported: {what}",
        query_unknown_checkpoint=_UNKNOWN_CHECKPOINT,
        dry_run_unknown_object=UNKNOWN_OBJECT,
        dry_run_spent_object=_SPENT,
        execution_refused=_REFUSED + "\n- {reason}",
        execution_spent_object=_SPENT,
    ),
    "0.9": Release(
        version="0.9.0",
        missing_methods=frozenset({"iota_isTransactionIndexedOnNode"}),
        refuses_unknown_events=True,
        pruned_checkpoint="Verified checkpoint not found for digest: CheckpointContentsDigest({contents})",
        pruned_events="Could not find the referenced transaction events [TransactionEventsDigest({events})].",
        query_unsupported='Unsupported("{what}")',
        query_unknown_checkpoint="VerifiedCheckpointNotFound({number})",
        dry_run_unknown_object="ObjectNotFound {{ object_id: {ref.id}, version: Some(SequenceNumber({ref.version})) }}",
        dry_run_spent_object="ObjectVersionUnavailableForConsumption {{ provided_obj_ref: "
        + _REFERENCE
        + ", current_version: SequenceNumber({current}) }}",
        execution_refused=_REFUSED + " {reason}.",
        execution_spent_object="Object "
        + _REFERENCE
        + " is not available for consumption, its current version: SequenceNumber({current})",
    ),
}
