"""Looks for requests that the native guard fails on, with libFuzzer: `make fuzz`, for as long as ARGS says (seconds, default: one
hour).

It starts from the corpus of the tests, under all of their policies. What it finds stands in a file that it names; what it has
learnt stays in .cache/fuzz.
"""

from __future__ import annotations

import os
import platform
import subprocess
import sys
from pathlib import Path

CHECKOUT = Path(__file__).parent.parent
sys.path.insert(0, str(CHECKOUT / "tests"))

from guard.cases import cases  # noqa: E402
from guard.policies import varied  # noqa: E402
from nodegate.enforcement.program import policy_texts  # noqa: E402

PLACE = CHECKOUT / ".cache" / "fuzz"
SOURCES = CHECKOUT / "src" / "nodegate" / "haproxy" / "guard"
DRIVER = f"usr/lib/llvm-*/lib/clang/*/lib/linux/libclang_rt.fuzzer-{platform.machine()}.a"
HEADS = (
    b"POST /\nx-iota-api-version: 1\r\ncontent-type: application/json\r\n\r\n",
    b"GET /api/core/v2/info?a=%41\nauthorization: Bearer x\r\nx-forwarded-for: 10.0.0.1, 1.2.3.4\r\n\r\n",
    b"GET /\nupgrade: websocket\r\nx-api-key: secret\r\nuser-agent: x\r\n\r\n",
)


def driver() -> Path | None:
    """libFuzzer, where Debian's package libclang-rt-dev has put it."""
    return max(Path("/").glob(DRIVER), default=None)


def build(place: Path, fuzzer: Path) -> Path:
    """The program that libFuzzer drives."""
    program = place / "fuzz"
    zig = [sys.executable, "-m", "ziglang"]
    caches = ["--cache-dir", str(place / "zig"), "--global-cache-dir", str(place / "zig")]
    made = place / "fuzz.o"
    judge = [
        "build-obj",
        "-OReleaseSafe",
        "-ffuzz",
        "-fstrip",
        "-lc",
        str(SOURCES / "fuzz.zig"),
        f"-femit-bin={made}",
    ]
    subprocess.run([*zig, *judge, *caches], check=True)
    library = next(Path("/usr/lib").glob("*-linux-gnu/libstdc++.so.6"))
    link = ["build-exe", str(made), str(fuzzer), str(library), "-lc", "-fstrip", f"-femit-bin={program}"]
    subprocess.run([*zig, *link, *caches], check=True)
    return program


def fuzz(place: Path, fuzzer: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """Run it in `place`. What it says goes to standard error."""
    place.mkdir(parents=True, exist_ok=True)
    policies = list(varied().values())
    texts = ("\n".join(policy_texts(policy)) for policy in policies)
    (place / "policies").write_text("\n\n".join(texts) + "\n")
    seeds = place / "corpus"
    seeds.mkdir(exist_ok=True)
    kinds = [policy.kind for policy in policies]
    for number, case in enumerate(case for case in cases() if len(case.body) < 4096):
        (seeds / f"case-{number}").write_bytes(bytes([kinds.index(case.kind), number % 2]) + case.body)
    for number, head in enumerate(HEADS):
        for policy in range(len(policies)):
            (seeds / f"head-{number}-{policy}").write_bytes(bytes([policy, 2]) + head + b"{}")
    command = [str(build(place, fuzzer)), "-max_len=4096", f"-artifact_prefix={place}/", *options, str(seeds)]
    environment = {**os.environ, "POLICIES": str(place / "policies")}
    return subprocess.run(command, env=environment, check=False, text=True, stderr=subprocess.PIPE)


def main() -> int:
    """Fuzz until the time is over or something was found."""
    fuzzer = driver()
    if fuzzer is None:
        sys.exit("libFuzzer is not there: apt install libclang-rt-dev")
    seconds = sys.argv[1] if len(sys.argv) > 1 else "3600"
    done = fuzz(PLACE, fuzzer, f"-max_total_time={seconds}", "-print_final_stats=1")
    print(*done.stderr.splitlines()[-25:], sep="\n")
    return done.returncode


if __name__ == "__main__":
    sys.exit(main())
