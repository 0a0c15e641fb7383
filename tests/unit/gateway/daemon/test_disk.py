"""What `status` says about a damaged file that was set aside."""

from pathlib import Path

import pytest

from nodegate.gateway.daemon.disk import report_damaged

DAY = 86_400


@pytest.mark.parametrize(("days", "is_fault"), [(0, True), (6, True), (8, False), (365, False)])
def test_lost_data_is_a_fault_for_a_week_and_its_advice_to_restore_stays(days, is_fault):
    found, text = report_damaged(Path("/state/bans.json.damaged-1"), age=days * DAY)
    assert found == is_fault
    assert text.startswith("bans.json was damaged, and was moved to /state/bans.json.damaged-1")
    assert text.endswith("delete it once you have restored what you need")


def test_a_file_that_the_gateway_has_rebuilt_is_no_fault():
    is_fault, text = report_damaged(Path("/state/consensus.json.damaged-1"), age=0)
    assert not is_fault
    assert text.endswith("which you can delete")
