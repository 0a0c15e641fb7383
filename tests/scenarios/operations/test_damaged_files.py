"""Each file of the state directory is damaged in each way: it is rebuilt, or else reported and left for the operator."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from fnmatch import fnmatch
from itertools import product
from pathlib import Path

import pytest

from support import until
from support.disks import Furnished, furnished
from support.gateway import Gateway

pytestmark = pytest.mark.scenario

DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "empty": lambda content: b"",
    "truncated": lambda content: content[: min(len(content) // 2, 5000)],
    "last lines lost": lambda content: content[: content.rfind(b"\n", 0, len(content) * 3 // 4) + 1][:50_000],
    "zero-filled": lambda content: bytes(len(content)),
    "garbage": lambda content: random.Random(1).randbytes(max(len(content), 64)),
}

DATABASE_DAMAGES = ("empty", "truncated", "zero-filled", "garbage")

DERIVED = (
    "admin",
    "config",
    "lock",
    "haproxy/haproxy.cfg*",
    "haproxy/maps/*.map",
    "haproxy/*.lua",
    "haproxy/*.pem",
    "haproxy/api-keys",
    "haproxy/internals",
    "haproxy/members-1.json",
    "haproxy/quotas",
)
"""Rebuilt, whenever they are damaged."""

MAPPED = ("haproxy/*.so", "haproxy/key-holds.v1", "haproxy/key-usage-*", "*.db-shm")
"""Processes have these in their memory, and crash if they are cut short."""

EXPENDABLE = (
    "access.log",
    "backup-registry.db",
    "*.db-journal",
    "*.db-wal",
    "cache/*",
    "consensus.json",
    "histories.json",
    "haproxy/*.log*",
    "haproxy/*.shm",
    "haproxy/access.lost",
    "haproxy/error-counts.json",
    "haproxy/filters-1.*",
    "haproxy/haproxy-trials.json",
    ".admin",
    ".reserve/*",
)
"""The gateway serves as before without their content."""

PRIMARY = {
    "api-keys.db": "api-keys.db is damaged",
    "bans.json": "bans.json was damaged",
    "chains.json": "chains.json was damaged",
    "haproxy/alias-secret": "alias-secret was damaged",
    "events.db": "events.db was damaged",
    "key-usage.db": "key-usage.db",
    "metrics-token": "metrics-token",
    "policies/evm.toml": "evm.toml",
    "policy-history.db": "policy-history.db is damaged",
    "registry.db": "registry.db is damaged",
    "token": "token",
}
"""The words with which each is reported."""


def files(state: Path, *patterns: str) -> list[Path]:
    found = (path for path in sorted(state.rglob("*")) if path.is_file())
    return [path for path in found if any(fnmatch(str(path.relative_to(state)), each) for each in patterns)]


def damage(paths: list[Path], how: str) -> dict[Path, bytes]:
    """Returns the new contents."""
    print(f"damage: {how}")
    contents = {path: DAMAGES[how](path.read_bytes()) for path in paths}
    for path, content in contents.items():
        path.write_bytes(content)
    return contents


async def works_as_before(rig: Furnished) -> None:
    await rig.until_served("key-1")
    assert await rig.outcome(rig.urls["key-2"]) == "key-revoked"
    assert await rig.outcome(rig.gateway.url) == "key-required"
    assert await rig.banned() == {rig.BANNED}
    await rig.gateway.until_serving("evm-1", "evm-2")


async def test_the_tables_have_every_file() -> None:
    async with furnished() as rig:
        state = rig.gateway.state
        await until((state / "key-usage.db-shm").exists, what="the first usage is stored")
        assert files(state, "*") == files(state, *DERIVED, *MAPPED, *EXPENDABLE, *PRIMARY)


@pytest.mark.parametrize(
    ("as_service", "damages"),
    # Both ways of starting HAProxy repair its files with the same code, but only a service runs before the daemon does.
    [
        pytest.param(True, DAMAGES, id="service"),
        pytest.param(False, ("last lines lost", "garbage"), id="child"),
    ],
)
async def test_files_that_hold_no_primary_data_are_rebuilt_at_a_start(
    damages: Iterable[str], *, as_service: bool
) -> None:
    # A damaged configuration is replaced together with its maps, which would hide their damage.
    groups = (("haproxy/maps/*", "haproxy/api-keys"), (*DERIVED, *MAPPED, *EXPENDABLE))
    async with furnished(as_service=as_service) as rig:
        gateway = rig.gateway
        await gateway.api("DELETE", "/api/v1/keys/key-2")
        await rig.crash()
        restore = rig.save_state()
        for how, patterns in product(damages, groups):
            restore()
            damage(files(gateway.state, *patterns), how)
            if as_service:
                await rig.start_haproxy()
                assert await rig.outcome(gateway.url), "nobody is served without a key meanwhile"
            await gateway.start()
            await works_as_before(rig)
            await rig.crash()


@pytest.mark.parametrize("how", DAMAGES)
async def test_a_running_gateway_rebuilds_files_before_they_are_needed(how: str) -> None:
    async with furnished() as rig:
        gateway = rig.gateway
        await gateway.api("DELETE", "/api/v1/keys/key-2")
        paths = [
            path for path in files(gateway.state, *DERIVED, "bans.json", "chains.json") if path.stat().st_size
        ]
        damaged = damage(paths, how)
        damage(files(gateway.state, *(each for each in EXPENDABLE if each != "*.db-wal")), how)
        await until(
            lambda: all(path.read_bytes() != damaged[path] for path in paths), what="all are rewritten"
        )
        await works_as_before(rig)
        await rig.crash()
        await rig.start_haproxy()
        assert await rig.outcome(rig.urls["key-1"]) == "", "HAProxy serves from them without the daemon"
        await gateway.start()
        await works_as_before(rig)


async def test_primary_data_that_was_damaged_during_a_stop_is_reported_and_kept() -> None:
    async with furnished() as rig:
        gateway = rig.gateway
        await until((gateway.state / "key-usage.db").exists, what="the first usage is stored")
        await rig.stop()
        names = PRIMARY.keys() - {"registry.db", "token", "metrics-token"}  # they prevent a start
        restore = rig.save_state()
        for how in DATABASE_DAMAGES:
            restore()
            damaged = damage([gateway.state / name for name in names], how)
            await gateway.start()
            for name in names:
                await gateway.until_fault(PRIMARY[name])
            for path, content in damaged.items():
                assert content in {each.read_bytes() for each in path.parent.glob(f"{path.name}*")}, path
            assert await rig.outcome(rig.urls["key-1"]) != "", (
                "the shipped policy would lack the operator's rules"
            )
            assert (await gateway.cli("policy", "trust", "192.0.2.1", "--kind", "evm")).code == 7
            await gateway.api("PUT", "/api/v1/policies/evm", {"toml": 'kind = "evm"\n'})
            await rig.until_served("key-1")
            await rig.crash()


@pytest.mark.parametrize("how", DATABASE_DAMAGES)
async def test_a_running_gateway_reports_damaged_nodes_and_keys_and_keeps_serving(how: str) -> None:
    async with furnished() as rig:
        gateway = rig.gateway
        names = ("registry.db", "api-keys.db", "policy-history.db")
        damaged = damage([gateway.state / name for name in names], how)
        for name in names:
            await gateway.until_fault(PRIMARY[name])
        await rig.until_served("key-1")
        assert all(path.read_bytes() == content for path, content in damaged.items())


async def test_a_zero_filled_token_is_reported_and_replaced_at_the_next_start() -> None:
    async with Gateway() as gateway:
        damage([gateway.state / "metrics-token"], "zero-filled")
        await gateway.until_fault("metrics-token is damaged")
        assert "--metrics --new" in (await gateway.cli("token", "--metrics")).err
        await gateway.restart()
        await gateway.until_fault("metrics-token was damaged")
        assert (await gateway.cli("token", "--metrics")).code == 0
        (gateway.state / "metrics-token.damaged-1").unlink()
        await gateway.until_status(lambda status: "token" not in str(status["faults"]), "forgets it")
