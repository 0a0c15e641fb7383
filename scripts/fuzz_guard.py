"""Fuzzes the guard's validator, head cache and error classification: `make fuzz`, for ARGS seconds (default: one hour).

The seeds come from the tests' corpus and policies, and from the error tables' samples. libFuzzer prints the file name of
any crashing input, and the corpus persists in .cache/fuzz.
"""

from __future__ import annotations

import gzip
import itertools
import json
import os
import platform
import re
import subprocess
import sys
import zlib
from collections.abc import Iterator
from enum import IntEnum
from pathlib import Path

CHECKOUT = Path(__file__).parent.parent
sys.path.insert(0, str(CHECKOUT / "tests"))

from guard.cases import cases  # noqa: E402
from guard.policies import varied  # noqa: E402
from nodegate.policy.compiler.program import program_parts  # noqa: E402
from nodegate.policy.values import Policy  # noqa: E402

WORK_DIRECTORY = CHECKOUT / ".cache" / "fuzz"
SOURCES = CHECKOUT / "src" / "nodegate" / "haproxy" / "guard"
DRIVER = f"usr/lib/llvm-*/lib/clang/*/lib/linux/libclang_rt.fuzzer-{platform.machine()}.a"
HEADS = (
    b"POST /\nx-iota-api-version: 1\r\ncontent-type: application/json\r\n\r\n",
    b"GET /api/core/v2/info?a=%41\nauthorization: Bearer x\r\nx-forwarded-for: 10.0.0.1, 1.2.3.4\r\n\r\n",
    b"GET /\nupgrade: websocket\r\nx-api-key: secret\r\nuser-agent: x\r\n\r\n",
)
RESPONSE_HEADERS = b"content-type: application/json\r\nvary: origin\r\n\r\n"
BATCH_RESPONSE = (
    b'[{"id":1,"result":{"number":"0x10"}},{"id":2,"error":{"code":-1,"message":"\\u00e9 at 0x1f"}}]'
)
MAX_INPUT_BYTES = 4096

Target = IntEnum("Target", "BODY CALLS REQUEST CACHE ERRORS GZIP", start=0)
"""As in fuzz.zig."""
Operation = IntEnum(
    "Operation",
    "REQUEST RESPOND POLL ABANDON WAIT UPDATE_POOL PROBE PROBE_HEAD ANNOUNCE DISTRUST PURGE SPLIT WRITE",
    start=0,
)
"""As in fuzz/cache.zig."""


def driver() -> Path | None:
    """The path of libFuzzer in Debian's package libclang-rt-dev."""
    return max(Path("/").glob(DRIVER), default=None)


def build(directory: Path, fuzzer: Path) -> Path:
    """Build the fuzz target and link it with libFuzzer."""
    program = directory / "fuzz"
    zig = [sys.executable, "-m", "ziglang"]
    caches = ["--cache-dir", str(directory / "zig"), "--global-cache-dir", str(directory / "zig")]
    target = directory / "fuzz.o"
    compile_options = [
        "build-obj",
        "-OReleaseSafe",
        "-ffuzz",
        "-fstrip",
        "-lc",
        str(SOURCES / "fuzz.zig"),
        f"-femit-bin={target}",
    ]
    subprocess.run([*zig, *compile_options, *caches], check=True)
    library = next(Path("/usr/lib").glob("*-linux-gnu/libstdc++.so.6"))
    link = ["build-exe", str(target), str(fuzzer), str(library), "-lc", "-fstrip", f"-femit-bin={program}"]
    subprocess.run([*zig, *link, *caches], check=True)
    return program


def step(
    operation: Operation,
    *,
    client: int = 0,
    node: int = 0,
    offset: int = 2,
    variant: int = 0,
    options: int = 0,
) -> bytes:
    """A `Step` of fuzz/cache.zig. The default `offset` is the chain's head; `options` has one bit for each."""
    return bytes([operation | client << 4 | node << 6, offset | variant << 3 | options << 5])


def step_sequences() -> list[bytes]:
    """A hit after a coalesced miss, and a reorg in a sticky pool."""
    first_option = 1
    second_option = 2
    hit = [
        step(Operation.UPDATE_POOL),
        step(Operation.REQUEST),
        step(Operation.REQUEST, client=1),
        step(Operation.RESPOND),
        step(Operation.POLL, client=1),
        step(Operation.REQUEST, options=first_option),
        step(Operation.SPLIT),
        step(Operation.WAIT, offset=5),
        step(Operation.REQUEST),
        step(Operation.PURGE),
        step(Operation.REQUEST),
    ]
    reorg = [
        step(Operation.UPDATE_POOL, options=second_option),
        step(Operation.PROBE, node=3),
        step(Operation.PROBE_HEAD),
        step(Operation.REQUEST),
        step(Operation.RESPOND, options=first_option),
        step(Operation.WAIT),
        step(Operation.ANNOUNCE, node=1, variant=1, options=first_option),
        step(Operation.PROBE_HEAD, offset=1),
        step(Operation.REQUEST),
        step(Operation.RESPOND, node=1, variant=1),
        step(Operation.DISTRUST, node=1),
        step(Operation.REQUEST, client=1),
    ]
    return [b"".join(hit), b"".join(reorg)]


def result_with_height(fields: str) -> object:
    """A large result with a height at the first of a method's `height` paths."""
    first_path = re.split("[,;]", fields)[0]
    *parents, last = first_path.split(".")
    result: object = {last: "$N", "hash": "$H", "data": "$P"}
    for name in reversed(parents):
        result = {name: result}
    return result


def cache_seeds(policy: Policy) -> Iterator[bytes]:
    """Inputs for fuzz/cache.zig, for each cacheable method."""
    parts = [json.loads(line) for line in program_parts(policy)]
    for method in (part for part in parts if part["t"] == "method" and part["cache"]):
        name = method["name"]
        result = result_with_height(method["height"] or "value")
        calls = [{"jsonrpc": "2.0", "id": each, "method": name, "params": []} for each in (1, "b")]
        items = [{"jsonrpc": "2.0", "id": each, "result": result} for each in (1, "b")]
        exchanges: dict[str, list[tuple[str, object]]] = {
            "rest": [(name, result)],
            "command": [(json.dumps({"command": name}), result)],
            "jsonrpc": [(json.dumps(calls[0]), items[0]), (json.dumps(calls), items)],
        }
        for (request, response), steps in itertools.product(exchanges[policy.form], step_sequences()):
            body = json.dumps(response).encode()
            yield b"\0".join((b"host: a\r\n\r\n", request.encode(), RESPONSE_HEADERS, body, steps))


def error_seeds(policy: Policy) -> Iterator[bytes]:
    """Inputs for fuzz/errors.zig: the samples of the error table, and a batch in each encoding."""
    for entry in policy.errors:
        if entry.sample:
            yield entry.sample.status.to_bytes(2) + entry.sample.response
    for body in (BATCH_RESPONSE, gzip.compress(BATCH_RESPONSE, mtime=0), zlib.compress(BATCH_RESPONSE)):
        yield (200).to_bytes(2) + body


def seeds(policies: list[Policy]) -> Iterator[bytes]:
    """The initial corpus. Each input starts with the index of its policy and its `Target`."""
    kinds = [policy.kind for policy in policies]
    for number, case in enumerate(case for case in cases() if len(case.body) < MAX_INPUT_BYTES):
        target = Target.CALLS if number % 2 else Target.BODY
        yield bytes([kinds.index(case.kind), target]) + case.body
    for index, policy in enumerate(policies):
        yield from (bytes([index, Target.REQUEST]) + head + b"{}" for head in HEADS)
        yield from (bytes([index, Target.CACHE]) + seed for seed in cache_seeds(policy))
        yield from (bytes([index, Target.ERRORS]) + seed for seed in error_seeds(policy))
    for text in (BATCH_RESPONSE * 8, gzip.compress(BATCH_RESPONSE, mtime=0), b"accept-encoding: *, gzip;q=0"):
        yield bytes([0, Target.GZIP, 100]) + text


def fuzz(directory: Path, fuzzer: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """Build and run the fuzzer in `directory`. Its report is in the result's `stderr`."""
    directory.mkdir(parents=True, exist_ok=True)
    policies = list(varied().values())
    sources = ("\n".join(program_parts(policy)) for policy in policies)
    (directory / "policies").write_text("\n\n".join(sources) + "\n")
    corpus = directory / "corpus"
    corpus.mkdir(exist_ok=True)
    for number, seed in enumerate(seeds(policies)):
        (corpus / f"seed-{number}").write_bytes(seed)
    command = [
        str(build(directory, fuzzer)),
        f"-max_len={MAX_INPUT_BYTES}",
        f"-artifact_prefix={directory}/",
        *options,
        str(corpus),
    ]
    environment = {**os.environ, "POLICIES": str(directory / "policies")}
    return subprocess.run(command, env=environment, check=False, text=True, stderr=subprocess.PIPE)


def main() -> int:
    """Fuzz until the time is up or an input crashes."""
    fuzzer = driver()
    if fuzzer is None:
        sys.exit("libFuzzer is not installed: apt install libclang-rt-dev")
    seconds = sys.argv[1] if len(sys.argv) > 1 else "3600"
    done = fuzz(WORK_DIRECTORY, fuzzer, f"-max_total_time={seconds}", "-print_final_stats=1")
    print(*done.stderr.splitlines()[-25:], sep="\n")
    return done.returncode


if __name__ == "__main__":
    sys.exit(main())
