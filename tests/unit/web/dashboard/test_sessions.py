from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.model.access import Role
from nodegate.web.dashboard.sessions import MAX_SESSIONS, Sessions

IDLE = 60.0
LONGEST = 600.0


def make(known: dict[Role, str] | None = None) -> Sessions:
    proofs = {Role.OPERATOR: "proof", Role.VIEWER: "other"} if known is None else known
    return Sessions(idle=IDLE, max_age=LONGEST, is_current=lambda role, proof: proofs.get(role) == proof)


def test_a_login_is_known_by_its_cookie() -> None:
    sessions = make()
    found = sessions.get(sessions.begin(Role.OPERATOR, "proof", 5.0), 6.0)
    assert found is not None
    assert (found.role, found.began, found.theme) == (Role.OPERATOR, 5.0, "auto")


@given(text=st.text(max_size=80))
@settings(max_examples=200)
def test_a_cookie_that_this_process_did_not_issue_is_invalid(text: str) -> None:
    sessions = make()
    good = sessions.begin(Role.OPERATOR, "proof", 0.0)
    assert sessions.get(text, 0.0) is None
    assert sessions.get(text + good, 0.0) is None or text == ""
    assert make().get(good, 0.0) is None  # of another process


def test_a_session_ends_without_a_click() -> None:
    sessions = make()
    cookie = sessions.begin(Role.OPERATOR, "proof", 0.0)
    assert sessions.get(cookie, IDLE) is not None
    assert sessions.get(cookie, IDLE + 0.1) is None
    assert sessions.get(cookie, 0.0) is None  # for good


def test_clicks_keep_it_up_to_its_longest_time() -> None:
    sessions = make()
    cookie = sessions.begin(Role.OPERATOR, "proof", 0.0)
    found = sessions.get(cookie, 0.0)
    assert found is not None
    now = 0.0
    while now + 50 <= LONGEST:
        now += 50
        sessions.change(found.id, used=now)
        assert sessions.get(found.id, now) is not None
    sessions.change(found.id, used=LONGEST)
    assert sessions.get(found.id, LONGEST + 0.1) is None


def test_a_changed_password_ends_the_sessions_that_rest_on_it() -> None:
    known = {Role.OPERATOR: "proof", Role.VIEWER: "other"}
    sessions = make(known)
    operator = sessions.begin(Role.OPERATOR, "proof", 0.0)
    viewer = sessions.begin(Role.VIEWER, "other", 0.0)
    known[Role.OPERATOR] = "new"
    assert sessions.get(operator, 1.0) is None
    assert sessions.get(viewer, 1.0) is not None


def test_a_logout_ends_it_and_others_stay() -> None:
    sessions = make()
    one, two = (sessions.begin(Role.OPERATOR, "proof", 0.0) for _ in range(2))
    found = sessions.get(one, 0.0)
    assert found is not None
    sessions.end(found.id)
    assert sessions.get(one, 0.0) is None
    assert sessions.get(two, 0.0) is not None
    for change in (
        sessions.end,
        lambda name: sessions.change(name, used=1.0),
        lambda name: sessions.change(name, theme="dark"),
    ):
        change(found.id)
    assert sessions.get(found.id, 0.0) is None


def test_the_theme_stays_with_the_session() -> None:
    sessions = make()
    found = sessions.get(sessions.begin(Role.VIEWER, "other", 0.0), 0.0)
    assert found is not None
    sessions.change(found.id, theme="dark")
    painted = sessions.get(found.id, 0.0)
    assert painted is not None
    assert painted.theme == "dark"


def test_the_longest_idle_session_is_evicted() -> None:
    sessions = make()
    cookies = [
        sessions.begin(Role.OPERATOR, "proof", index / MAX_SESSIONS) for index in range(MAX_SESSIONS + 1)
    ]
    assert sessions.get(cookies[0], 1.0) is None
    assert sessions.get(cookies[1], 1.0) is not None
    assert sessions.get(cookies[-1], 1.0) is not None
