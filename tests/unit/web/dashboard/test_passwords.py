from __future__ import annotations

import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.errors import BadDocument, Unavailable
from nodegate.model.access import Role
from nodegate.web.dashboard.passwords import (
    MAX_FAILURES_PER_CLIENT,
    MAX_FAILURES_TOTAL,
    MAX_PASSWORD_LENGTH,
    MIN_PASSWORD_LENGTH,
    WINDOW,
    Passwords,
    Throttle,
)

GOOD = "correct horse battery"


@pytest.fixture
def passwords(tmp_path: Path) -> Passwords:
    return Passwords(tmp_path)


def test_a_password_determines_the_role(passwords: Passwords) -> None:
    passwords.put(Role.OPERATOR, GOOD)
    passwords.put(Role.VIEWER, GOOD + " staple")
    assert passwords.role_of(GOOD) is Role.OPERATOR
    assert passwords.role_of(GOOD + " staple") is Role.VIEWER
    assert passwords.role_of(GOOD.upper()) is None
    assert passwords.role_of("") is None


def test_without_a_file_no_password_is_accepted(passwords: Passwords) -> None:
    assert passwords.hashes() == {}
    assert passwords.role_of(GOOD) is None


def test_the_file_holds_no_password_and_is_for_its_owner_alone(passwords: Passwords) -> None:
    passwords.put(Role.OPERATOR, GOOD)
    text = passwords.path.read_text()
    assert GOOD not in text
    assert json.loads(text)["operator"].startswith("$argon2id$")
    assert passwords.path.stat().st_mode & 0o777 == 0o600


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, for another user's directory")
def test_a_password_that_root_sets_is_for_the_user_that_runs_nodegate(tmp_path: Path) -> None:
    os.chown(tmp_path, 12345, 54321)
    known = Passwords(tmp_path)
    known.put(Role.OPERATOR, GOOD)
    assert (known.path.stat().st_uid, known.path.stat().st_gid) == (12345, 54321)


def test_a_password_set_by_another_process_counts_at_once(passwords: Passwords) -> None:
    passwords.put(Role.OPERATOR, GOOD)
    before = passwords.hashes()[Role.OPERATOR]
    Passwords(passwords.path.parent).put(Role.OPERATOR, "another password")
    assert passwords.hashes()[Role.OPERATOR] != before
    assert passwords.role_of(GOOD) is None


@pytest.mark.parametrize(
    "text", ["", "short", "x" * (MIN_PASSWORD_LENGTH - 1), "x" * (MAX_PASSWORD_LENGTH + 1)]
)
def test_a_password_of_a_bad_length_is_refused_with_the_lengths(passwords: Passwords, text: str) -> None:
    with pytest.raises(BadDocument, match=f"{MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH}"):
        passwords.put(Role.OPERATOR, text)
    assert not passwords.path.exists()


def test_two_roles_cannot_share_a_password(passwords: Passwords) -> None:
    passwords.put(Role.OPERATOR, GOOD)
    with pytest.raises(BadDocument, match="other role"):
        passwords.put(Role.VIEWER, GOOD)


def test_a_removed_password_opens_nothing(passwords: Passwords) -> None:
    passwords.put(Role.VIEWER, GOOD)
    assert passwords.remove(Role.VIEWER)
    assert not passwords.remove(Role.VIEWER)
    assert passwords.role_of(GOOD) is None


@pytest.mark.parametrize("text", ["", "[]", '{"king": "x"}', "\xff"])
def test_a_broken_file_is_an_error_and_not_an_empty_one(passwords: Passwords, text: str) -> None:
    passwords.path.write_bytes(text.encode("latin-1"))
    with pytest.raises(Unavailable, match="set the passwords again"):
        passwords.hashes()


def test_the_error_for_an_unreadable_file_does_not_advise_removing_it(passwords: Passwords) -> None:
    passwords.path.mkdir()
    with pytest.raises(Unavailable, match=r"cannot be read: Is a directory$"):
        passwords.hashes()


def test_a_hash_that_is_none_opens_nothing(passwords: Passwords) -> None:
    passwords.path.write_text('{"operator": "plain"}')
    assert passwords.role_of("plain") is None


def test_a_few_failures_are_free_and_then_one_waits_for_the_oldest_to_pass() -> None:
    throttle = Throttle()
    for second in range(MAX_FAILURES_PER_CLIENT):
        assert throttle.wait("192.0.2.1", float(second)) == 0
        throttle.failed("192.0.2.1", float(second))
    assert throttle.wait("192.0.2.1", 10.0) == WINDOW - 10.0
    assert throttle.wait("192.0.2.2", 10.0) == 0
    assert throttle.wait("192.0.2.1", WINDOW) == 0


def test_many_addresses_together_are_held_up_too() -> None:
    throttle = Throttle()
    for number in range(MAX_FAILURES_TOTAL):
        throttle.failed(f"192.0.2.{number}", 0.0)
    assert throttle.wait("198.51.100.1", 1.0) == WINDOW - 1.0


def test_a_success_takes_back_only_itself() -> None:
    throttle = Throttle()
    for _ in range(MAX_FAILURES_PER_CLIENT - 1):
        throttle.failed("a", 0.0)
    throttle.failed("a", 1.0)
    throttle.succeeded("a")
    assert throttle.wait("a", 1.0) == 0
    throttle.failed("a", 1.0)
    assert throttle.wait("a", 1.0) > 0


def test_a_success_without_a_failure_is_nothing() -> None:
    throttle = Throttle()
    throttle.succeeded("a")
    assert throttle.wait("a", 0.0) == 0


@given(steps=st.lists(st.tuples(st.sampled_from("abc"), st.floats(0, 20), st.booleans()), max_size=80))
@settings(max_examples=100)
def test_never_more_failures_in_a_window_than_allowed(steps: list[tuple[str, float, bool]]) -> None:
    throttle = Throttle()
    now = 0.0
    tried = []
    for client, later, good in steps:
        now += later
        if throttle.wait(client, now) > 0:
            continue
        throttle.failed(client, now)
        if good:
            throttle.succeeded(client)
        else:
            tried.append((client, now))
        recent = [(name, at) for name, at in tried if now - at < WINDOW]
        assert len(recent) <= MAX_FAILURES_TOTAL
        assert all(sum(name == one for name, _ in recent) <= MAX_FAILURES_PER_CLIENT for one in "abc")


def test_two_passwords_that_are_set_concurrently_are_both_stored(tmp_path: Path) -> None:
    wanted = {Role.OPERATOR: "the operator's own", Role.VIEWER: "the viewer's own"}
    with ThreadPoolExecutor() as pool:
        list(pool.map(Passwords(tmp_path).put, wanted, wanted.values()))
    assert Passwords(tmp_path).hashes().keys() == wanted.keys()
