"""What `install` asks about on a used host, and which answers settle it."""

from __future__ import annotations

import pwd
from pathlib import Path

import pytest

from nodegate.errors import BadDocument, Conflict, Unsafe
from nodegate.host import services
from nodegate.host.survey import Survey
from nodegate.host.takeover import Answers, Obstacle, settle
from nodegate.render.systemd import Host, render_systemd

UNIT = "etc/systemd/system/nodegate.service"


def put(root: Path, name: str, text: str = "the owner's") -> Path:
    path = root / name.lstrip("/")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


def put_services(root: Path, state: str = "/var/lib/nodegate") -> None:
    host = Host(program="/opt/nodegate/bin/nodegate", state=state, jit=True, repair="repair")
    for file in (*render_systemd(host), services._repair_program()):
        put(root, file.install, file.text)


def found(root: Path) -> list[str]:
    survey = Survey(root)
    return [each.name.removeprefix(f"{root}/") for each in (*survey.services(), *survey.environment())]


@pytest.mark.parametrize(
    "name",
    [
        UNIT,
        f"{UNIT}.d/jit.conf",
        "usr/lib/systemd/system/nodegate-haproxy.service",
        "etc/sysusers.d/nodegate.conf",
        "usr/lib/sysusers.d/nodegate.conf",
        "usr/local/sbin/nodegate-repair",
        "var/lib/nodegate/data",
        "opt/nodegate/data",
    ],
)
def test_what_nodegate_did_not_make_is_found_once(name: str, tmp_path: Path) -> None:
    (tmp_path / "lib").symlink_to("usr/lib")
    put(tmp_path, name)
    assert found(tmp_path) == [name.removesuffix("/data")]


@pytest.mark.parametrize(
    ("name", "reported"),
    [
        (f"{UNIT}.d/env.conf", f"{UNIT}.d/env.conf"),
        ("run/systemd/system/nodegate-haproxy.service.d/limits.conf", "limits.conf"),
        ("var/lib/nodegate/token", "var/lib/nodegate"),
        ("var/lib/nodegate/policies/evm.toml", "var/lib/nodegate"),
    ],
)
def test_what_a_script_has_prepared_is_used_unless_it_is_given_up(
    name: str, reported: str, tmp_path: Path
) -> None:
    put(tmp_path, name)
    assert found(tmp_path) == []
    (prepared,) = Survey(tmp_path).prepared()
    assert prepared.name.endswith(reported)
    assert settle([prepared], Answers()) == []
    assert settle([prepared], Answers(give_up=[prepared.name])) == [prepared]


@pytest.mark.parametrize(
    ("program", "count"), [("/usr/bin/other --serve", 1), ("/opt/nodegate/bin/nodegate up", 0)]
)
def test_a_drop_in_that_starts_another_program_is_in_the_way(
    program: str, count: int, tmp_path: Path
) -> None:
    put(tmp_path, f"{UNIT}.d/start.conf", f"[Service]\nExecStart=\nExecStart={program}\n")
    assert len(found(tmp_path)) == count


def test_another_programs_drop_in_and_token_are_still_in_the_way(tmp_path: Path) -> None:
    for name in (UNIT, f"{UNIT}.d/env.conf", "var/lib/nodegate/token", "var/lib/nodegate/data"):
        put(tmp_path, name)
    assert found(tmp_path) == [UNIT, f"{UNIT}.d/env.conf", "var/lib/nodegate"]


@pytest.mark.parametrize("target", ["/dev/null", "missing"])
def test_a_mask_or_a_dangling_link_is_found(target: str, tmp_path: Path) -> None:
    (tmp_path / UNIT).parent.mkdir(parents=True)
    (tmp_path / UNIT).symlink_to(target)
    assert found(tmp_path) == [UNIT]


@pytest.mark.parametrize("name", ["lost+found", "registry.db"])
def test_a_new_disk_or_a_restored_state_needs_no_answer(name: str, tmp_path: Path) -> None:
    put(tmp_path, f"var/lib/nodegate/{name}")
    assert found(tmp_path) == []


def test_an_installed_host_needs_no_answer_even_after_its_units_were_removed(tmp_path: Path) -> None:
    put_services(tmp_path)
    for name in (f"{UNIT}.d/override.conf", "var/lib/nodegate/registry.db", "opt/nodegate/pyvenv.cfg"):
        put(tmp_path, name)
    assert found(tmp_path) == []
    for path in (*tmp_path.rglob("*.service"), tmp_path / "opt/nodegate/pyvenv.cfg"):
        path.unlink()
    assert found(tmp_path) == []


def test_a_state_directory_elsewhere_is_not_abandoned(tmp_path: Path) -> None:
    put_services(tmp_path, state="/var/lib/other")
    assert found(tmp_path) == [UNIT, "etc/systemd/system/nodegate-haproxy.service"]


def test_a_login_account_is_not_taken_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    account = pwd.struct_passwd(("nodegate", "x", 1001, 1001, "", "/home/nodegate", "/bin/bash"))
    monkeypatch.setattr(pwd, "getpwnam", lambda _: account)
    assert found(tmp_path) == ["user:nodegate"]


@pytest.mark.parametrize(("mode", "count"), [(0o600, 1), (0o644, 0)])
def test_a_linked_file_is_in_the_way_only_if_its_owner_must_change(
    mode: int, count: int, tmp_path: Path
) -> None:
    key = put(tmp_path, "etc/ssl/key.pem")
    key.chmod(mode)
    link = put(tmp_path, "etc/nodegate/nodegate.toml").with_name("key.pem")
    link.symlink_to(key)
    assert len(list(Survey(tmp_path).configuration({link: link}, replace=True))) == count


def test_each_obstacle_needs_an_answer_that_applies_to_it() -> None:
    data = Obstacle(name="/my data", problem="is there", keep="move it", adopt="used", give_up="renamed")
    config = Obstacle(name="/config", problem="differs", keep="edit it", give_up="copied", is_conflict=True)
    with pytest.raises(Unsafe, match=r"(?s)--adopt '/my data'.*--give-up '/my data'.*--give-up /config"):
        settle([data, config], Answers())
    with pytest.raises(Conflict, match="/config: differs"):
        settle([data, config], Answers(adopt=["/my data", "/config"]))
    with pytest.raises(BadDocument, match="also given to --give-up"):
        settle([data], Answers(adopt=["/my data"], give_up=["/my data"]))
    assert settle([data, config], Answers(adopt=["/my data/"], give_up=["/config", "/gone"])) == [config]
