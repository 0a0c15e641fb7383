"""When damaged files are noticed, and what `status` says about them."""

from pathlib import Path
from unittest.mock import patch

import pytest

from nodegate.base.files.private import TokenFile
from nodegate.daemon.disk import UPKEEP_INTERVAL, DiskWatch, report_damaged
from nodegate.daemon.state import StateDir
from nodegate.haproxy.contract.paths import Paths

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


def test_a_token_is_read_only_at_an_upkeep_after_a_change_and_while_it_is_damaged(tmp_path):
    state = StateDir(tmp_path)
    token = TokenFile(state.token)
    watch = DiskWatch(state, Paths(directory=tmp_path / "haproxy"), lambda: [token], ())
    with patch.object(token, "fault", wraps=token.fault) as read:
        for now, reads in ((0, 1), (1, 1), (UPKEEP_INTERVAL, 2)):
            watch._look(now)
            assert read.call_count == reads
    state.token.write_text("")
    for seconds in (1, 2):
        watch.faults, _ = watch._look(UPKEEP_INTERVAL + seconds)
        assert "is damaged" in watch.faults[0]


def faults_and_notes(state, token):
    watch = DiskWatch(state, Paths(directory=state.path / "haproxy"), lambda: [token], ())
    watch._look(0)
    faults, _ = watch._look(UPKEEP_INTERVAL)
    return len(faults), len(watch.notes)


@pytest.mark.parametrize("name", ["token", "metrics-token"])
@pytest.mark.parametrize(("content", "expected"), [("", (0, 1)), ("\n", (0, 1)), ("\0" * 44, (1, 0))])
def test_a_token_that_was_empty_at_the_start_is_a_note_but_a_damaged_one_a_fault(
    tmp_path, name, content, expected
):
    (tmp_path / name).write_text(content)
    assert faults_and_notes(StateDir(tmp_path), TokenFile(tmp_path / name)) == expected


@pytest.mark.parametrize(("content", "expected"), [("", (0, 1)), ("\0" * 44, (1, 0))])
def test_so_is_a_metrics_token_that_is_emptied_later(tmp_path, content, expected):
    state = StateDir(tmp_path)
    token = TokenFile(state.metrics_token)
    state.metrics_token.write_text(content)
    assert faults_and_notes(state, token) == expected
