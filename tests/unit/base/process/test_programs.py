from __future__ import annotations

import os

from nodegate.base.process import programs
from nodegate.base.process.programs import ProgramResult, run


async def test_a_program_gets_its_input_and_both_ends_of_what_it_wrote_are_known() -> None:
    for limit, output in ((0, b""), (4, b"0123"), (99, b"0123456789")):
        ended = await run(["cat"], environ=os.environ, stdin=b"0123456789", timeout=60.0, limit=limit)
        assert ended == ProgramResult(0, output, b"")
    words = ["sh", "-c", "seq 9999 >&2; exit 3"]
    ended = await run(words, environ=os.environ, stdin=b"", timeout=60.0)
    assert (ended.code, len(ended.errors), ended.errors[-5:]) == (3, programs.STDERR_TAIL_BYTES, b"9999\n")


async def test_a_program_that_writes_without_end_gets_an_error() -> None:
    limit = 2 * programs.MAX_OUTPUT_BYTES
    ended = await run(["yes"], environ=os.environ, stdin=b"", timeout=60.0, limit=limit)
    assert ended.code != 0
    assert 0 < len(ended.output) <= programs.MAX_OUTPUT_BYTES
