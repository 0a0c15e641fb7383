"""The native guard never fails, whatever it is given: a short run of what `make fuzz` does for hours."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).parents[2] / "scripts"))  # last, or its `contract` would hide the tests'

import fuzz_guard


@pytest.mark.system  # it builds an instrumented guard
def test_no_request_or_response_makes_the_guard_panic(tmp_path: Path, seed: int) -> None:
    if (driver := fuzz_guard.driver()) is None:
        pytest.skip("needs libFuzzer: apt install libclang-rt-dev")
    done = fuzz_guard.fuzz(tmp_path, driver, "-runs=20000", f"-seed={seed}")
    assert done.returncode == 0, done.stderr[-3000:]
    assert "Done 20000 runs" in done.stderr
    assert set(re.findall("^reached: (.+)$", done.stderr, re.MULTILINE)) == {
        "cache hit: command",
        "cache hit: jsonrpc",
        "cache hit: rest",
        "coalesced request",
        "compressed delivery",
        "inflated body",
        "node fault",
        "suggested range",
        "unmatched error",
    }
