"""The order of a rotation, and what it does to the file of secrets. A function stands in for Ansible."""

import json
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from nodegate.cli import run as nodegate
from nodegate.errors import BadDocument, Unsafe
from nodegate.host.provision import run
from nodegate.host.provision.events import HostOutcome, exit_code
from nodegate.host.provision.login import SshLogin
from nodegate.host.provision.reading import read_fleet

FLEET = """\
hosts = [
    {name = "a", address = "192.0.2.1"},
    {name = "b", address = "192.0.2.2"},
    {name = "c", address = "192.0.2.3"},
    {name = "d", address = "192.0.2.4"},
]
[ssh]
user = "ops"
[consul]
servers = ["a", "b", "c"]
"""
ALL_STEPS = [f"{step} {host}" for step in ("trust", "use", "revoke") for host in "abcd"]


@dataclass
class Hosts:
    """Hosts that always have something to change. `played` has the step and the hosts of each real play."""

    folder: Path
    played: list[str] = field(default_factory=list)
    fails_at: str = ""
    refused: str = ""

    def play(self, _program, _source, hosts, options, progress, _watch):
        step = next(iter(hosts.values()))["nodehost_consul"]["rotation"]
        name = f"{step} {' '.join(hosts)}"
        if not options.check:
            assert self.file.exists(), "no host gets secrets that are not stored"
            self.played.append(name)
        for host in hosts:
            progress.hosts[host].outcome = HostOutcome.CHANGED
            if host == self.refused:
                progress.hosts[host].outcome = HostOutcome.REFUSED
            if name == self.fails_at:
                progress.hosts[host].outcome = HostOutcome.FAILED

    @property
    def file(self):
        return self.folder / "fleet.secrets.json"

    def secrets(self):
        return json.loads(self.file.read_text())

    def provision(self, **options):
        self.played.clear()
        return exit_code(run.provision(read_fleet(self.folder / "fleet.toml"), run.Options(**options)))


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    async def find_logins(_fleet, chosen):
        return [SshLogin(user="ops", port=19522) for _ in chosen]

    (tmp_path / "fleet.toml").write_text(FLEET)
    made = Hosts(tmp_path)
    monkeypatch.setattr(run, "playbook_program", tuple)
    monkeypatch.setattr(run, "agent_keys", set)
    monkeypatch.setattr(run, "find_logins", find_logins)
    monkeypatch.setattr(run, "remember_port", lambda *_: None)
    monkeypatch.setattr(run, "_play", made.play)
    return made


def values(document):
    if isinstance(document, dict):
        return {value for each in document.values() for value in values(each)}
    return {document}


def test_a_rotation_changes_one_server_at_a_time_and_leaves_no_old_value(hosts):
    hosts.provision()
    before = hosts.secrets()
    assert hosts.provision(rotate=True) == 0
    assert hosts.played == ALL_STEPS
    assert hosts.secrets().keys() == before.keys() == {"format", "gossip_key", "ca", "servers", "tokens"}
    assert values(hosts.secrets()) & values(before) == {before["format"]}


@pytest.mark.parametrize("place", ["trust a", "trust d", "use b", "use d", "revoke c", "revoke d"])
def test_a_rotation_stops_at_a_failure_and_continues_with_the_same_secrets(hosts, place):
    hosts.provision()
    before = hosts.secrets()
    hosts.fails_at = place
    assert hosts.provision(rotate=True) == 1
    assert hosts.played == ALL_STEPS[: ALL_STEPS.index(place) + 1]
    begun = hosts.secrets()
    new = begun.pop("next")
    assert begun == before

    hosts.fails_at = ""
    with pytest.raises(Unsafe, match="not finished: add --rotate-secrets"):
        hosts.provision()
    assert hosts.provision(rotate=True) == 0
    assert hosts.secrets() == new


def test_a_rotation_that_cannot_begin_leaves_the_file(hosts):
    hosts.provision()
    before = hosts.secrets()
    hosts.refused = "d"
    assert hosts.provision(rotate=True) == 9
    assert (hosts.played, hosts.secrets()) == ([], before)


@pytest.mark.parametrize("rotate", [False, True])
def test_a_check_stores_no_secrets(hosts, rotate):
    assert hosts.provision(check=True, rotate=rotate) == 0
    assert not hosts.file.exists()


def test_a_fleet_without_servers_has_nothing_to_rotate(hosts):
    (hosts.folder / "fleet.toml").write_text(FLEET.partition("[consul]")[0])
    with pytest.raises(BadDocument, match=r"consul\.servers: is missing"):
        hosts.provision(rotate=True)


def test_a_rotation_cannot_be_limited(hosts, capsys):
    assert nodegate(["provision", str(hosts.folder / "fleet.toml"), "--rotate-secrets", "--limit", "a"]) != 0
    assert "changes all hosts" in capsys.readouterr().err
    assert hosts.played == []
