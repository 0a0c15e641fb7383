from __future__ import annotations

import os
from pathlib import Path

import pytest

from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.provider_counters import ProviderCounters
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.store import Store, make_private, read_text, write_text
from nodegate.model.runtime_maps import SECRETS

SKELETON = "global\n\nbackend pool_a\n    balance first\n"


@pytest.fixture
def store(tmp_path: Path) -> Store:
    store = Store(Paths(directory=tmp_path / "haproxy"))
    store.prepare()
    return store


def test_files_are_private_and_replaced_as_a_whole(tmp_path: Path) -> None:
    file = tmp_path / "x"
    write_text(file, "one")
    inode = file.stat().st_ino
    assert file.stat().st_mode & 0o777 == 0o600
    write_text(file, "one")
    assert file.stat().st_ino == inode  # nothing was written
    write_text(file, "two")
    assert file.stat().st_ino != inode
    assert read_text(file) == "two"
    assert [path.name for path in tmp_path.iterdir()] == ["x"]


def test_a_disk_that_fails_is_unavailable_and_keeps_the_old_file(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(Unavailable, match="cannot be written"):
        write_text(tmp_path / "missing" / "x", "text")
    with pytest.raises(Unavailable, match="cannot be read"):
        read_text(tmp_path)
    with pytest.raises(Unavailable, match="cannot be created"):
        make_private(tmp_path / "file" / "x")
    assert read_text(tmp_path / "missing") is None


def test_a_new_process_gets_no_more_of_a_quota_than_what_is_left(store: Store) -> None:
    file = store.paths.map_file(SECRETS)
    running = {"paid": "a|b c", "paid/:quota": "1000", "new/:quota": "500"}
    store.put_maps({SECRETS: running})
    assert file.read_text() == "paid a|b c\npaid/:quota 1000\nnew/:quota 500\n"
    ProviderCounters(RuntimeSocket(store.paths.runtime_socket), store.paths.quotas).keep(
        {"paid": 7, "gone": 3}
    )
    store.prepare()  # as before each start
    assert file.read_text() == "paid a|b c\npaid/:quota 7\nnew/:quota 500\n"
    store.put_maps({SECRETS: running})  # as for a reload
    assert file.read_text() == "paid a|b c\npaid/:quota 7\nnew/:quota 500\n"


def test_servers_are_exchanged_and_the_rest_stays(store: Store) -> None:
    store.put(SKELETON + "    server old 192.0.2.1:1\n")
    store.put_servers({"pool_a": ["    server new 192.0.2.2:1"]}, lambda: "unused")
    assert store.config() == SKELETON + "    server new 192.0.2.2:1\n"


def test_a_configuration_that_was_lost_is_made_again(store: Store) -> None:
    store.put_servers({"pool_a": ["    server new 192.0.2.2:1"]}, lambda: SKELETON)
    assert store.config() == SKELETON + "    server new 192.0.2.2:1\n"


def test_only_what_haproxy_took_is_good(store: Store) -> None:
    store.put("first")
    store.approve()
    store.put("second")
    assert (store.config(), read_text(store.paths.good_config)) == ("second", "first")
    store.draft("third")
    assert store.config() == "second"
    store.forget()
    assert (store.config(), read_text(store.paths.good_config)) == (None, None)


def test_every_map_has_a_file_if_only_an_empty_one(store: Store) -> None:
    store.put_maps({"routes": {"/": "main/0", "/x/": "x/1"}})
    assert store.paths.map_file("routes").read_text() == "/ main/0\n/x/ x/1\n"
    assert store.paths.map_file("methods").read_text() == ""


def test_the_map_of_nodes_says_whose_the_servers_of_the_configuration_are(store: Store) -> None:
    file = store.paths.map_file("nodes")
    lines = (
        "    server n.example:1 192.0.2.1:1 weight 1 cookie plain//one\n"
        "    server two 192.0.2.2:1 weight 1 cookie verify/n.example disabled\n"
    )
    store.put(SKELETON + lines)
    assert file.read_text() == "n.example:1/a one\nn.example:1 one\ntwo/a two\ntwo two\n"
    store.draft(SKELETON)
    assert file.read_text() == ""  # HAProxy needs it to be there


def test_the_key_of_aliases_is_made_once_and_outlives_nodegate(store: Store) -> None:
    assert store.alias_key() is None
    first = Store(store.paths, aliases=True)
    key = first.alias_key()
    assert key
    assert first.alias_key() == Store(store.paths, aliases=True).alias_key() == key


def test_a_start_tries_the_present_servers_then_none_then_what_haproxy_took_last(store: Store) -> None:
    old = SKELETON.replace("first", "random")
    server = "    server n 192.0.2.1:1\n"
    assert list(store.candidates(SKELETON, {}, unchanged=True)) == [SKELETON]
    store.put(old)
    store.approve()
    store.put(old + server)
    maps = {"routes": {"/": "main/0"}}
    assert list(store.candidates(SKELETON, maps, unchanged=True)) == [old + server, SKELETON, old]
    assert store.paths.map_file("routes").read_text() == ""
    assert list(store.candidates(SKELETON, maps, unchanged=False)) == [SKELETON + server, SKELETON, old]
    assert store.paths.map_file("routes").read_text() == "/ main/0\n"


def test_no_truncated_configuration_is_used(store: Store) -> None:
    store.put(SKELETON)
    whole = store.paths.config.read_bytes()
    assert store.config() == SKELETON
    for size in range(len(whole)):
        store.paths.config.write_bytes(whole[:size])
        assert store.config() is None


def test_old_programs_and_certificates_go_once_no_accepted_configuration_names_them(store: Store) -> None:
    used = ("guard-aaaaaaaaaaaa.so", "guard-aaaaaaaaaaaa.so.shm", "alias-secret")
    unused = (
        "guard-bbbbbbbbbbbb.so",
        "guard-bbbbbbbbbbbb.so.shm",
        "peers-bbbbbbbbbbbb.pem",
        "certificate-2.pem",
    )
    new = "peers-cccccccccccc.pem"
    for name in (*used, *unused, new):
        (store.paths.directory / name).touch()
        if name != new:
            os.utime(store.paths.directory / name, (0, 0))
    store.put(f"global\n    lua-load program {used[0]}\n")
    store.approve()
    assert {*used, *unused, new} - {path.name for path in store.paths.directory.iterdir()} == {*unused}
