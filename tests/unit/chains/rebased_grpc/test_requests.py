"""Which gRPC calls may need old data."""

from __future__ import annotations

import pytest

from nodegate.chains.rebased_grpc.requests import may_read_before
from nodegate.kinds.protobuf import field, number

CURRENT = field(1, field(1, field(1, b"id")))
PAST = field(1, field(1, field(1, b"id") + number(2, 7)))


@pytest.mark.parametrize(
    ("method", "message", "may_be_old"),
    [
        ("GetCheckpoint", number(2, 99), True),
        ("GetCheckpoint", number(2, 100), False),
        ("StreamCheckpoints", number(1, 99), True),
        ("StreamCheckpoints", number(1, 100), False),
        ("GetObjects", field(1, CURRENT), False),
        ("GetObjects", field(1, CURRENT + PAST), True),
        ("GetObjects", b"\xff", True),
        ("GetTransactions", b"", True),
        ("GetEpoch", number(1, 3), True),
        ("GetServiceInfo", b"", False),
    ],
)
def test_only_recent_checkpoints_and_current_objects_need_no_history(
    method: str, message: bytes, may_be_old: bool
) -> None:
    assert may_read_before(f"/iota.grpc.v1.ledger_service.LedgerService/{method}", message, 100) is may_be_old
