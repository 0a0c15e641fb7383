"""A failed attempt that the relay has repeated is no failure of the client's request."""

from __future__ import annotations

from pathlib import Path

from nodegate.daemon.log_sample import LogTail
from nodegate.keys.activity import digest
from nodegate.monitoring.telemetry.access_log import NAME, newest
from support.dataplane.access_lines import raw


def test_lists_keys_and_alerts_count_only_the_failure_that_the_client_saw(tmp_path: Path) -> None:
    lost = raw(id="lost", node="a", verdict="failed", status=502)
    lines = lost, lost.replace(b"lost", b"rescued"), raw(1, id="rescued", tried="a=failed"), b""
    text = b"\n".join(lines).replace(b'"key": "-", "pool": "main"', b'"pool": "main", "key": "k"')
    log = tmp_path / NAME
    log.touch()
    tail = LogTail(log)
    tail.sample()
    log.write_bytes(text)
    assert [line.id for line in newest(tmp_path, errors_only=True)] == ["lost"]
    assert len(list(newest(tmp_path, all_attempts=True))) == 3
    assert digest([text]).counts.total() == 2
    sample = tail.sample()
    assert sample is not None
    assert (sample.ended["main"], sample.failed["main"]) == (2, 1)
