"""The files that a release has left outside its state directory mean the same to this version."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.host.provision.firewall import accept_rules
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.role.roles.nodehost.files import answers, existing, record
from nodegate.host.setup.answers import read_answers
from nodegate.host.setup.machine import MARKER
from nodegate.host.survey import Survey
from nodegate.host.undo import data
from nodegate.openstack.purgeplan import Kind, PurgePlan
from nodegate.openstack.review import from_saved, rechecked
from nodegate.render.systemd import render_systemd
from released import host
from released.records import lost, of_each_release_with, read_json, unpack
from support.hosts.rolefiles import put

pytestmark = of_each_release_with("host.tar.xz")


@pytest.fixture
def root(release: Path, tmp_path: Path) -> Path:
    unpack(release / "host.tar.xz", tmp_path)
    return tmp_path


def test_install_takes_the_units_and_their_drop_ins_for_its_own(root: Path) -> None:
    assert list(Survey(root).services()) == []
    for file in (*root.rglob("*.service"), root / "etc/sysusers.d/nodegate.conf"):
        file.unlink()  # drop-ins are examined only without these
    shutil.rmtree(root / host.STATE, ignore_errors=True)  # without the account, it is somebody else's
    assert list(Survey(root).services()) == []


def test_install_overwrites_each_drop_in_so_that_no_outdated_one_applies(root: Path) -> None:
    stored = {f"/{file.relative_to(root)}" for file in root.rglob("*.service.d/*.conf")}
    assert stored
    assert stored <= {file.install for file in render_systemd(host.SERVICES)}


def test_a_renewal_replaces_the_installed_certificate_without_another_copy(root: Path) -> None:
    renewed = host.install_new_certificate(root)
    assert (root / "etc/nodegate/certificate.pem").read_text() == renewed
    assert [file.read_text() for file in root.rglob("certificate.pem.kept-*")] == [host.OWNERS_TEXT]


def test_a_new_copy_does_not_replace_an_earlier_one(root: Path) -> None:
    (root / "etc/nodegate/certificate.pem").write_text("edited")
    host.install_new_certificate(root)
    copies = sorted(root.rglob("certificate.pem.kept-*"))
    assert [file.read_text() for file in copies] == [host.OWNERS_TEXT, "edited"]


def test_setup_continues_with_the_stored_answers(root: Path) -> None:
    stored = read_answers(root / host.SETUP_FILE)
    assert stored is not None
    assert lost(host.SETUP_ANSWERS, stored.model_dump()) == []


def test_setup_recognises_its_host_and_a_purge_keeps_the_adopted_files(
    root: Path, release: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_records = release.name != "0.8.0"
    assert (root / MARKER.relative_to("/")).exists() == has_records
    state = root / host.STATE
    put(state, "metrics-token", "")
    monkeypatch.setattr(data, "SERVICE_STATE", state)
    monkeypatch.setattr(data, "is_gateway_state", lambda _: True)
    data._delete_state()
    assert [file.read_text() for file in state.glob("*.txt")] == [host.OWNERS_TEXT] * has_records
    assert not (state / "metrics-token").exists()


def findings_on(root: Path) -> list[answers.Finding]:
    """The files and folders that the role would ask about."""
    wanted = host.role_input()
    with host.role_looking_at(root):
        owned = record.read()
        files = existing.foreign_files(wanted, owned, wanted["files"])
        return [*existing.file_findings(wanted, files, {}, {}), *existing.folder_findings(wanted, owned)]


def test_provisioning_does_not_ask_about_what_its_record_lists(root: Path) -> None:
    assert findings_on(root) == []


def test_the_fleet_files_answers_settle_what_provisioning_did_not_make(root: Path) -> None:
    (root / record.RECORD.lstrip("/")).unlink()
    findings = findings_on(root)
    assert [each.name for each in findings] == [host.NODE_FILE, host.NODE_DATA]
    fleet = read_fleet(root / host.FLEET_FILE).fleet
    (machine,) = fleet.hosts
    assert answers.questions(findings, machine.model_dump(mode="json"), {}) == []
    assert "udp dport 8084 accept" in accept_rules(fleet, machine, None)


def test_a_cluster_keeps_its_secrets_and_those_of_an_unfinished_rotation(root: Path) -> None:
    files = list(root.rglob("*.secrets.json"))
    assert files
    for file in files:
        stored = read_json(file)
        fleet_file = file.with_name(file.name.replace(".secrets.json", ".toml"))
        assert lost(stored, host.cluster_secrets(fleet_file).model_dump()) == []


def deletions(purge_plan: PurgePlan) -> set[str]:
    return {each.name for each in purge_plan.to_delete}


def test_a_saved_purge_plan_deletes_only_what_was_reviewed(root: Path) -> None:
    (file,) = (root / host.PLANS).iterdir()
    reviewed = from_saved(file.read_text())
    unchanged = rechecked(reviewed, host.CLOUD, host.PLANNED_AT)
    assert deletions(unchanged) == {"unused", "included", "address"}
    assert unchanged.digest == file.stem

    changed = [replace(each, note="bound to a port") if each.note else each for each in host.CLOUD]
    changed.append(host.resource(Kind.NETWORK, "unreviewed"))
    assert deletions(rechecked(reviewed, changed, host.PLANNED_AT)) == {"unused", "included"}
