"""Fuzzes the guard's validator and cache with libFuzzer: `make fuzz`, for ARGS seconds (default: one hour).

The seeds come from the tests' corpus and policies. libFuzzer prints the file name of any crashing input, and the corpus
persists in .cache/fuzz.
"""

from __future__ import annotations

import json
import os
import platform
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

CHECKOUT = Path(__file__).parent.parent
sys.path.insert(0, str(CHECKOUT / "tests"))

from guard.cases import cases  # noqa: E402
from guard.policies import varied  # noqa: E402
from nodegate.enforcement.program import program_parts  # noqa: E402

WORK_DIRECTORY = CHECKOUT / ".cache" / "fuzz"
SOURCES = CHECKOUT / "src" / "nodegate" / "haproxy" / "guard"
DRIVER = f"usr/lib/llvm-*/lib/clang/*/lib/linux/libclang_rt.fuzzer-{platform.machine()}.a"
HEADS = (
    b"POST /\nx-iota-api-version: 1\r\ncontent-type: application/json\r\n\r\n",
    b"GET /api/core/v2/info?a=%41\nauthorization: Bearer x\r\nx-forwarded-for: 10.0.0.1, 1.2.3.4\r\n\r\n",
    b"GET /\nupgrade: websocket\r\nx-api-key: secret\r\nuser-agent: x\r\n\r\n",
)
RESPONSE_HEADERS = b"content-type: application/json\r\nvary: origin\r\n\r\n"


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


def result_with_height(fields: str) -> object:
    """A result with a height at the first of a method's `height` paths."""
    result: object = 5000
    first_path = re.split("[,;]", fields)[0]
    for name in reversed(first_path.split(".")):
        result = {name: result}
    return result


def cache_seeds(lines: list[str]) -> Iterator[bytes]:
    """Exchanges for `fuzzCache` in fuzz.zig, for each cacheable method of a compiled policy."""
    parts = [json.loads(line) for line in lines]
    form = next(part["form"] for part in parts if part["t"] == "base")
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
        for request, response in exchanges[form]:
            yield b"\0".join(
                (b"host: a\r\n\r\n", request.encode(), RESPONSE_HEADERS, json.dumps(response).encode())
            )


def fuzz(directory: Path, fuzzer: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """Build and run the fuzzer in `directory`. Its report is in the result's `stderr`."""
    directory.mkdir(parents=True, exist_ok=True)
    policies = list(varied().values())
    sources = ("\n".join(program_parts(policy)) for policy in policies)
    (directory / "policies").write_text("\n\n".join(sources) + "\n")
    seeds = directory / "corpus"
    seeds.mkdir(exist_ok=True)
    kinds = [policy.kind for policy in policies]
    for number, case in enumerate(case for case in cases() if len(case.body) < 4096):
        (seeds / f"case-{number}").write_bytes(bytes([kinds.index(case.kind), number % 2]) + case.body)
    for number, head in enumerate(HEADS):
        for policy in range(len(policies)):
            (seeds / f"head-{number}-{policy}").write_bytes(bytes([policy, 2]) + head + b"{}")
    for index, each in enumerate(policies):
        for number, seed in enumerate(cache_seeds(program_parts(each))):
            (seeds / f"cache-{index}-{number}").write_bytes(bytes([index, 3]) + seed)
    command = [
        str(build(directory, fuzzer)),
        "-max_len=4096",
        f"-artifact_prefix={directory}/",
        *options,
        str(seeds),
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
