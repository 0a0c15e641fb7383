"""Which test files belong to `make test`, and which only to `make test-all`.

The quick suite is for everybody: it needs no root, no system packages and no npm packages, and takes about eight minutes on two
cores. Each file is in exactly one suite.
"""

from __future__ import annotations

from fnmatch import fnmatch

SUITES = ("quick", "extended")

QUICK_SCENARIOS = (
    "api_keys", "beacon", "cache", "cache_evidence", "dataplane", "key_mask", "overload", "policy_batches", "policy_enforcement", "policy_kinds",
    "persistent_cache", "policy_restricted", "proxies", "ready", "relay_passes", "status", "upgrade",
)  # fmt: skip
"""The scenarios of the quick suite, all with real HAProxy. Other scenarios are extended."""

EXTENDED = (
    # Consul, from Debian.
    "contract/test_*consul*.py", "released/test_released.py", "unit/nodes/consul/*", "unit/nodes/registry/consul/*",
    # The Kubernetes API server, from conda-forge.
    "released/test_customers.py", "contract/test_*kubernetes*.py",
    # Programs from Debian or conda-forge that check what nodegate renders.
    "unit/tools/render/test_consul.py", "unit/tools/render/test_keepalived.py", "unit/tools/render/test_prometheus.py",
    "unit/test_chart.py",
    "consistency/test_anvil.py",  # anvil, from npm
    "released/test_json_types.py",  # slow: it runs about fifty commands
    "guard/test_fuzz.py",  # libFuzzer
)  # fmt: skip
"""Patterns of the other files that are extended, relative to `tests`."""


def suite_of(file: str) -> str:
    """The suite of a test file, given by its path relative to `tests`."""
    if file.startswith("scenarios/"):
        is_quick = file.rpartition("/test_")[2].removesuffix(".py") in QUICK_SCENARIOS
    else:
        is_quick = not any(fnmatch(file, pattern) for pattern in EXTENDED)
    return "quick" if is_quick else "extended"
