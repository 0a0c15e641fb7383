"""Keys and plans with restrictions that only a newer release knows."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from nodegate.daemon.clock import SystemClock
from nodegate.keys.definitions import KeyRecord, KeySettings, PlanRecord, PlanSettings
from nodegate.keys.formats import (
    PLANS_PREFIX,
    PREFIX,
    decode_key,
    encode,
    parse_record,
    restricts,
)
from nodegate.keys.limits import DEFAULTS, FLAGS, LISTS
from nodegate.keys.plans import PlanService
from nodegate.keys.store import KeyStore
from nodegate.keys.views.keys import KeyRow, key_row, unknown_settings_notes
from nodegate.keys.views.plans import plan_row
from nodegate.model.api_keys import CallTotals
from nodegate.store.sqlite import SqliteKeys
from nodegate.web.api.keys import NewKey

CLOCK = SystemClock()
CONTRACTS = {"contracts": ["0x11"]}
ACME = KeyRecord(name="acme", settings=KeySettings(), hash="0" * 64, ends_with="abcd", created_at=1)
BASIC = PlanRecord(name="basic", settings=PlanSettings(), created_at=1)


def from_newer_release(record: KeyRecord | PlanRecord, settings: dict[str, Any], **fields: Any) -> bytes:
    document = json.loads(encode(record.changed()))
    document["settings"] |= settings
    return json.dumps(document | fields).encode()


@pytest.fixture
async def shared(tmp_path: Path) -> AsyncIterator[SqliteKeys]:
    keys = SqliteKeys(tmp_path / "shared.db", CLOCK)
    yield keys
    await keys.close()


@pytest.fixture
async def store(tmp_path: Path, shared: SqliteKeys) -> AsyncIterator[KeyStore]:
    keys = KeyStore(tmp_path / "own.db", shared, clock=CLOCK, emit=lambda _: None, changed=lambda: None)
    yield keys
    await keys.close()


async def stored(shared: SqliteKeys, key: str = PREFIX + "acme") -> dict[str, Any]:
    return json.loads((await shared.get(key)).value)


@pytest.mark.parametrize(
    "change",
    [
        lambda key: key.updated({"note": "edited"}),
        lambda key: key.updated({"units_per_day": None}),
        lambda key: key.rotated(hash="1" * 64, ends_with="efgh", now=5, grace=60),
        lambda key: key.changed(revoked_at=5),
    ],
    ids=["note", "quota", "rotation", "revocation"],
)
async def test_a_change_of_a_key_keeps_them(store: KeyStore, shared: SqliteKeys, change: Any) -> None:
    key = ACME.updated({"units_per_day": 9})
    await shared.put(PREFIX + "acme", from_newer_release(key, CONTRACTS, tenant="a"))
    changed = await store.change("acme", "changed", change)
    document = await stored(shared)
    assert (document["settings"]["contracts"], document["tenant"]) == (["0x11"], "a")
    assert decode_key(json.dumps(document).encode()) == changed


async def test_a_change_of_a_plan_keeps_them(store: KeyStore, shared: SqliteKeys) -> None:
    await shared.put(PLANS_PREFIX + "basic", from_newer_release(BASIC, CONTRACTS, tenant="a"))
    plans = PlanService(store, CLOCK, publish=store.load, check_pools=lambda _: None)
    await plans.update("basic", {"note": "edited"})
    document = await stored(shared, PLANS_PREFIX + "basic")
    assert (document["settings"]["contracts"], document["tenant"]) == (["0x11"], "a")


def test_a_key_keeps_them_when_it_gets_a_plan_and_when_it_leaves_one() -> None:
    plan = PlanRecord.model_validate_json(from_newer_release(BASIC, {"contracts": ["0x22"]}))
    own = decode_key(from_newer_release(ACME, CONTRACTS)).updated({"plan": "basic"}).on_plan(plan)
    assert (own.settings.unknown(), own.overrides) == (CONTRACTS, ("contracts",))
    assert own.updated({"per_10s": 5}).overrides == ("per_10s", "contracts")

    inherited = ACME.updated({"plan": "basic"}).on_plan(plan)
    assert inherited.updated({"note": "edited"}).overrides == ()
    assert inherited.updated({"plan": None}).settings.unknown() == {"contracts": ["0x22"]}


@pytest.mark.parametrize(("record", "key"), [(ACME, PREFIX + "acme"), (BASIC, PLANS_PREFIX + "basic")])
def test_a_restore_takes_each_new_or_changed_one_for_a_restriction(record: Any, key: str) -> None:
    def is_kept(before: dict[str, Any], after: dict[str, Any], **fields: Any) -> bool:
        earlier = parse_record(key, from_newer_release(record, before))
        return restricts(parse_record(key, from_newer_release(record.changed(), after, **fields)), earlier)

    assert is_kept({}, CONTRACTS)
    assert is_kept(CONTRACTS, {"contracts": ["0x22"]})
    assert is_kept({}, {}, tenant="a")
    assert not is_kept(CONTRACTS, CONTRACTS | {"note": "edited"})
    assert not is_kept(CONTRACTS, {})


@pytest.mark.parametrize("name", [*LISTS, *FLAGS])
def test_every_declared_list_and_flag_is_a_restriction(name: str) -> None:
    value = ("value",) if name in LISTS else True
    narrowed = ACME.changed(settings=KeySettings().model_copy(update={name: value}))
    assert narrowed.restricts(ACME)
    assert not narrowed.updated({name: DEFAULTS[name]}).restricts(narrowed)


def test_they_stay_out_of_the_admin_api_but_status_names_them() -> None:
    key = decode_key(from_newer_release(ACME, CONTRACTS | {"state": "odd"}))
    assert key_row(key, CallTotals(), now=5).model_dump().keys() == KeyRow.model_fields.keys()
    plan = PlanRecord.model_validate_json(from_newer_release(BASIC, CONTRACTS))
    assert "contracts" not in plan_row(plan, 0).model_dump()
    assert NewKey(name="acme", note="text").settings().unknown() == {}

    (note,) = unknown_settings_notes([key, ACME])
    assert note.endswith("cannot enforce: acme (contracts, state)")
    assert unknown_settings_notes([key.changed(revoked_at=5), ACME]) == ()
