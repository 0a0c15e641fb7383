"""`nodegate backup` and `restore` on state directories without a gateway."""

from __future__ import annotations

import asyncio
import io
import json
import sqlite3
import tarfile
import threading
from contextlib import closing

import pytest

from nodegate.daemon.backup import archive as backups
from nodegate.daemon.clock import SystemClock
from nodegate.daemon.state import StateDir
from nodegate.keys.definitions import KeyRecord, KeySettings
from nodegate.keys.store import PREFIX
from nodegate.store.sqlite import SqliteKeys


def contents(directory):
    files = (path for path in directory.rglob("*") if path.is_file() and path.name != "lock")
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in files}


@pytest.fixture
def state(tmp_path):
    for name in (
        "token",
        "policies/evm.toml",
        "haproxy/alias-secret",
        "haproxy/haproxy.cfg",
        "cache/x.db",
        "access.log.1",
    ):
        (tmp_path / "state" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "state" / name).write_text(name)
    return tmp_path / "state"


@pytest.fixture
def file(state, tmp_path, command):
    assert command("backup", str(tmp_path / "b.tar.gz"), "--state", str(state)).code == 0
    return tmp_path / "b.tar.gz"


def rewrite(file, change):
    with tarfile.open(file) as archive:
        members = {member.name: archive.extractfile(member).read() for member in archive}
    change(members)
    with tarfile.open(file, "w:gz") as archive:
        for name, content in members.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))


def test_state_and_configuration_are_restored_privately_without_caches_and_logs(state, tmp_path, command):
    (tmp_path / "nodegate.toml").write_text('[gateway]\ntls_certificate = "tls/site.pem"\n')
    (tmp_path / "tls").mkdir()
    (tmp_path / "tls/site.pem").write_text("PEM")
    (tmp_path / "kinds").mkdir()
    (tmp_path / "kinds/near.toml").write_text("[probe]")
    (state / "stolen").symlink_to(tmp_path / "nodegate.toml")
    file = tmp_path / "b.tar.gz"
    new = tmp_path / "new"
    assert (
        command("backup", str(file), "--state", str(state), "-c", str(tmp_path / "nodegate.toml")).code == 0
    )
    assert command("restore", str(file), "--state", str(new)).code == 0
    assert sorted(contents(new)) == [
        "haproxy/alias-secret",
        "policies/evm.toml",
        "restored-config/kinds/near.toml",
        "restored-config/nodegate.toml",
        "restored-config/tls/site.pem",
        "token",
    ]
    assert not any(path.stat().st_mode & 0o077 for path in (file, new, *new.rglob("*")))


def test_a_file_that_the_gateway_deletes_during_a_backup_is_left_out(state, tmp_path, monkeypatch):
    list_files = backups._state_files
    monkeypatch.setattr(backups, "_state_files", lambda path: [*list_files(path), "audit-1.v1.json"])
    manifest = backups.create(StateDir(state), tmp_path / "b.tar.gz", {}, created="now")
    assert "state/token" in manifest.files
    assert "state/audit-1.v1.json" not in manifest.files


def test_databases_are_saved_as_of_one_instant(state, tmp_path, command):
    stop = threading.Event()
    started = threading.Event()

    def write():
        with (
            closing(sqlite3.connect(state / "a.db", isolation_level=None, timeout=60)) as first,
            closing(sqlite3.connect(state / "b.db", isolation_level=None, timeout=60)) as second,
        ):
            for db in (first, second):
                db.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE rows (x)")
                db.execute("INSERT INTO rows VALUES (zeroblob(8000000))")
            started.set()
            while not stop.wait(0.001):
                for db in (first, second):
                    db.execute("INSERT INTO rows VALUES (1)")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        assert started.wait(60)
        assert command("backup", str(tmp_path / "b.tar.gz"), "--state", str(state)).code == 0
    finally:
        stop.set()
        writer.join()
    assert command("restore", str(tmp_path / "b.tar.gz"), "--state", str(tmp_path / "new")).code == 0
    counts = []
    for name in ("a.db", "b.db"):
        with closing(sqlite3.connect(tmp_path / "new" / name)) as db:
            counts.append(db.execute("SELECT count(*) FROM rows").fetchone()[0])
    assert counts[1] > 0
    assert counts[0] - counts[1] in {0, 1}


def newer(members):
    members["manifest.json"] = json.dumps(
        {**json.loads(members["manifest.json"]), "version": "99.0.0"}
    ).encode()


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda file: file.write_bytes(file.read_bytes()[:-150]), "is truncated, damaged or not a backup"),
        (lambda file: file.write_bytes(b""), "is truncated, damaged or not a backup"),
        (lambda file: rewrite(file, lambda members: members.pop("manifest.json")), "no valid manifest"),
        (
            lambda file: rewrite(file, lambda members: members.pop("state/token")),
            "'state/token' does not match",
        ),
        (
            lambda file: rewrite(file, lambda members: members.update({"state/token": b"x"})),
            "'state/token' does not match",
        ),
        (lambda file: rewrite(file, lambda members: members.update({"../token": b"x"})), "unexpected member"),
        (
            lambda file: rewrite(file, lambda members: members.update({"//tmp/token": b"x"})),
            "unexpected member",
        ),
        (lambda file: rewrite(file, newer), "was written by nodegate '99.0.0'"),
    ],
)
def test_an_unusable_backup_changes_nothing(file, state, command, damage, message):
    damage(file)
    before = contents(state)
    done = command("restore", str(file), "--state", str(state), "--replace")
    assert (done.code, contents(state)) == (3, before)
    assert message in " ".join(done.err.split())


def test_existing_state_is_replaced_only_on_request_and_never_while_a_gateway_runs(file, state, command):
    (state / "token").write_text("newer")
    (state / "registry.db-wal").write_text("belongs to the old database")
    before = contents(state)
    restore = ("restore", str(file), "--state", str(state))
    with StateDir(state).locked():
        assert (command(*restore, "--replace").code, contents(state)) == (7, before)
    assert (command(*restore).code, contents(state)) == (7, before)
    assert command(*restore, "--replace").code == 0
    (aside,) = state.glob(".replaced-*")
    assert ((state / "token").read_text(), (aside / "token").read_text()) == ("token", "newer")
    assert not (state / "registry.db-wal").exists()


def restored(command, file, state):
    done = command("restore", str(file), "--state", str(state), "--replace", "--json")
    assert done.code == 0, done.err
    document = json.loads(done.out)
    assert done.err.count("warning: ") == len(document["warnings"])
    return document["kept"], " ".join(document["warnings"])


def test_a_token_that_was_replaced_after_the_backup_stays_replaced_through_every_restore(
    file, state, command
):
    token = command("token", "--new", "--state", str(state)).out
    for _ in range(2):
        assert restored(command, file, state) == (["the admin token"], "")
        assert (state / "token").read_text() == token
        assert not (state / "token").stat().st_mode & 0o077


def test_a_token_and_a_policy_that_are_reverted_get_a_warning(file, state, command):
    (state / "token").write_text("generated by a new installation")
    (state / "policies/evm.toml").write_text("stricter")
    kept, warnings = restored(command, file, state)
    assert kept == []
    assert "the admin token" in warnings
    assert "the policy of evm" in warnings


def test_damaged_state_is_replaced_with_a_warning_that_names_the_active_keys(state, tmp_path, command):
    async def add_keys():
        keys = SqliteKeys(state / "api-keys.db", SystemClock())
        for name, revoked_at in (("acme", None), ("former", 2)):
            record = KeyRecord(
                name=name,
                settings=KeySettings(),
                hash="0" * 64,
                ends_with="abcd",
                created_at=1,
                revoked_at=revoked_at,
            )
            await keys.put(PREFIX + name, record.model_dump_json().encode())
        await keys.close()

    asyncio.run(add_keys())
    file = tmp_path / "b.tar.gz"
    assert command("backup", str(file), "--state", str(state)).code == 0
    assert restored(command, file, tmp_path / "new")[1].count("after the backup: acme;") == 1
    for name in ("api-keys.db", "events.db", "bans.json"):
        (state / name).write_text("damaged " * 100)
    _, warnings = restored(command, file, state)
    assert "the API keys of the previous state cannot be read" in warnings
    assert "after the backup: acme;" in warnings
    (aside,) = state.glob(".replaced-*")
    assert (aside / "api-keys.db").read_text() == "damaged " * 100


def test_a_restored_configuration_that_trusts_a_third_party_gets_a_warning(state, tmp_path, command):
    config = tmp_path / "nodegate.toml"
    config.write_text('[[nodes]]\nid = "a"\nurl = "http://192.0.2.1:8545"\nkind = "evm"\n')
    arguments = (str(tmp_path / "b.tar.gz"), "--state", str(state), "-c", str(config))
    assert command("backup", *arguments).code == 0
    config.write_text(config.read_text() + 'ownership = "third-party"\n')
    assert "the restored nodegate.toml trusts a," in command("restore", *arguments, "--replace").err
