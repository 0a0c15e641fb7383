"""What the response to a gRPC lookup lacks. The items have the form that iota-node 1.38.2 gives them."""

from __future__ import annotations

import pytest

from nodegate.chains.rebased_grpc.requests import LEDGER, Wanted, wanted_by
from nodegate.chains.rebased_grpc.results import Gap, lacks, merged
from nodegate.kinds.protobuf import field, number

SIGNED = field(1, b"") + field(2, b"")
DATE = number(5, 47) + field(6, number(1, 1_799_509_410))
STARTED = number(1, 3) + number(4, 164) + field(6, b"") + number(8, 1000) + field(9, number(1, 20))


def mask(paths: str) -> bytes:
    return field(2, b"".join(field(1, each.encode()) for each in paths.split()))


def found(transaction: bytes) -> bytes:
    return field(1, field(1, transaction))


def error(code: int) -> bytes:
    return field(1, field(2, number(1, code) + field(2, b"any wording")))


@pytest.mark.parametrize(
    ("request_", "response", "gap"),
    [
        (b"", found(SIGNED + DATE), Gap.NONE),
        (b"", found(SIGNED), Gap.UNDATED),
        (mask("transaction.digest"), found(field(1, b"")), Gap.NONE),
        (mask("transaction.digest timestamp"), found(field(1, b"")), Gap.UNDATED),
        (mask("transaction checkpoint"), found(field(1, b"") + number(5, 0)), Gap.NONE),
        (mask("transaction effects.bcs"), found(field(1, b"")), Gap.UNDATED),
        (mask("transaction events"), found(field(1, b"")), Gap.PARTIAL),
        (mask("*"), found(SIGNED + DATE), Gap.PARTIAL),
        (mask("transaction a_later_field"), found(field(1, b"")), Gap.NONE),
        (mask("checkpoint timestamp"), found(b""), Gap.ABSENT),
        *((b"", error(code), Gap.ABSENT) for code in (5, 9)),
        *((b"", error(code), Gap.FAILED) for code in (13, 14)),
    ],
)
def test_a_transaction_is_incomplete_without_a_requested_field(
    request_: bytes, response: bytes, gap: Gap
) -> None:
    assert lacks(response + number(2, 1), wanted_by(f"{LEDGER}/GetTransactions", request_)) == [gap]


@pytest.mark.parametrize(
    ("paths", "epoch", "gap"),
    [
        (b"", STARTED + number(5, 200) + field(7, b""), Gap.NONE),
        (b"", STARTED, Gap.PARTIAL),
        (b"", number(1, 3), Gap.UNDATED),
        (mask("committee"), field(2, number(1, 5)), Gap.NONE),
    ],
)
def test_an_epoch_is_incomplete_without_a_requested_field(paths: bytes, epoch: bytes, gap: Gap) -> None:
    assert lacks(field(1, epoch), wanted_by(f"{LEDGER}/GetEpoch", number(1, 3) + paths)) == [gap]


@pytest.mark.parametrize(
    ("method", "message"), [("GetEpoch", b""), ("GetCheckpoint", b""), ("GetTransactions", b"\xff")]
)
def test_other_calls_have_no_items(method: str, message: bytes) -> None:
    assert wanted_by(f"{LEDGER}/{method}", message) is None


@pytest.mark.parametrize("response", [b"", error(5)[:-1], b"\xff"])
def test_a_response_that_cannot_be_read_lacks_nothing(response: bytes) -> None:
    assert lacks(response, Wanted()) == []


def test_a_merge_takes_the_more_complete_form_of_each_item() -> None:
    wanted = wanted_by(f"{LEDGER}/GetTransactions", b"")
    undated, dated = found(SIGNED), found(SIGNED + DATE)
    pruned = undated + undated + error(9) + error(5)
    archive = dated + error(5) + dated + error(14)
    assert merged(pruned, archive, wanted) == dated + undated + dated + error(14)
    assert merged(pruned, dated, wanted) is None
