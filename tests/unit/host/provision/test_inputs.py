"""The files that a document names: all of what is wrong with them, at once, with line and reason."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from nodegate.base.files.text import UnusableFile
from nodegate.errors import BadDocument, NotFound, Unavailable
from nodegate.host.provision import run
from nodegate.host.provision.inputs import own_key, read_inputs
from nodegate.host.provision.reading import FleetFile, read_fleet
from nodegate.host.provision.variables import host_variables
from support.certificates import Authority
from support.hosts.hostprogram import unfilled_jar
from support.packages import needs_program

BASE = """\
[ssh]
user = "ops"
keys = ["ops.pub"]
key = "id"

[[hosts]]
name = "a"
address = "192.0.2.1"

[node]
kind = "iri"
jar = "iri.jar"

[firewall]
tor_exits = "tor.txt"
"""


SMALL = '[ssh]\nuser = "ops"\n[[hosts]]\nname = "a"\naddress = "192.0.2.1"\n'


def write(folder: Path, text: str = BASE) -> FleetFile:
    (folder / "fleet.toml").write_text(text)
    return read_fleet(folder / "fleet.toml")


def test_every_missing_file_is_named_at_its_key(tmp_path: Path) -> None:
    with pytest.raises(BadDocument) as caught:
        read_inputs(write(tmp_path), tmp_path)
    assert {(fault.key, fault.line) for fault in caught.value.faults} == {
        ("ssh.keys[0]", 3),
        ("ssh.key", 4),
        ("node.jar", 12),
        ("firewall.tor_exits", 15),
    }


@needs_program("ssh")
def test_invalid_address_lines_and_private_keys_are_refused(tmp_path: Path) -> None:
    for command in (("-f", "id"), ("-f", "ops.pub")):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", *command], cwd=tmp_path, check=True)
    unfilled_jar(tmp_path / "iri.jar")
    (tmp_path / "tor.txt").write_text("203.0.113.1\nexit.example.org\n203.0.113.300\n")
    with pytest.raises(BadDocument) as caught:
        read_inputs(write(tmp_path), tmp_path)
    found = [(Path(fault.file).name, fault.line) for fault in caught.value.faults]
    assert found == [("ops.pub", 1), ("tor.txt", 2), ("tor.txt", 3)]


@needs_program("ssh")
def test_a_key_with_options_and_an_html_page_instead_of_a_jar_are_errors(tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "id"], cwd=tmp_path, check=True)
    (tmp_path / "ops.pub").write_text(f'# mine\nfrom="192.0.2.7" {(tmp_path / "id.pub").read_text()}')
    (tmp_path / "iri.jar").write_text("<!DOCTYPE html>")
    (tmp_path / "tor.txt").write_text("")
    with pytest.raises(BadDocument) as caught:
        read_inputs(write(tmp_path), tmp_path)
    key, jar = caught.value.faults
    assert (Path(key.file).name, key.line) == ("ops.pub", 2)
    assert "with options" in key.message
    assert (jar.key, jar.line) == ("node.jar", 12)
    assert "begins with '<!DOCTYPE html>'" in jar.message


@pytest.mark.parametrize(
    ("text", "words"),
    [("\ufeff{}", "a byte-order mark, and HORNET reads none"), ('{\n"db": }', "line 2: not JSON")],
)
def test_settings_that_the_node_could_not_read_are_errors(tmp_path: Path, text: str, words: str) -> None:
    (tmp_path / "hornet").touch()
    (tmp_path / "config.json").write_text(text)
    with pytest.raises(BadDocument) as caught:
        read_inputs(write(tmp_path, f'{SMALL}[node]\nkind = "hornet"\n'), tmp_path)
    assert words in str(caught.value)


@needs_program("ssh")
def test_the_own_key_is_found_and_so_are_tor_exits_of_both_families(tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "id"], cwd=tmp_path, check=True)
    (tmp_path / "ops.pub").write_text((tmp_path / "id.pub").read_text())
    unfilled_jar(tmp_path / "iri.jar")
    (tmp_path / "tor.txt").write_text("2001:db8::1\n203.0.113.2\n203.0.113.1\n203.0.113.2\n")
    inputs = read_inputs(write(tmp_path), tmp_path)
    assert inputs.own_key is not None
    assert inputs.keys[0].startswith(inputs.own_key)
    assert (inputs.tor4, inputs.tor6) == (("203.0.113.1", "203.0.113.2"), ("2001:db8::1",))


@needs_program("ssh")
def test_inputs_are_read_however_they_were_saved(tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "id"], cwd=tmp_path, check=True)
    (tmp_path / "ops.pub").write_text((tmp_path / "id.pub").read_text(), "utf-16")
    unfilled_jar(tmp_path / "iri.jar")
    (tmp_path / "tor.txt").write_text("# für alle\r\n203.0.113.1 \r\n", "cp1252")
    inputs = read_inputs(write(tmp_path), tmp_path)
    assert len(inputs.keys) == 1
    assert inputs.tor4 == ("203.0.113.1",)
    (tmp_path / "tor.txt").write_text("203.0.113.1\n", "utf-8-sig")
    assert read_inputs(write(tmp_path), tmp_path).tor4 == ("203.0.113.1",)


@needs_program("ssh")
def test_a_private_key_that_ssh_could_not_read_is_an_error(tmp_path: Path) -> None:
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "id"], cwd=tmp_path, check=True)
    key = tmp_path / "id"
    private = (tmp_path / "id").read_bytes()
    for saved in (private.replace(b"\n", b"\r\n"), private.rstrip(), b"\xef\xbb\xbf" + private):
        key.write_bytes(saved)
        with pytest.raises(UnusableFile, match="Unix line ends"):
            own_key(key)


@needs_program("ssh")
def test_a_key_with_a_passphrase_is_taken_as_ssh_takes_it(tmp_path: Path) -> None:
    subprocess.run(
        ["ssh-keygen", "-q", "-t", "ed25519", "-N", "secret", "-f", "id"], cwd=tmp_path, check=True
    )
    with (tmp_path / "id").open("a") as file:
        file.write("\n")
    public = own_key(tmp_path / "id")
    assert public is not None
    assert (tmp_path / "id.pub").read_text().startswith(public)


def test_a_ca_file_that_consul_could_not_fully_read_is_an_error(tmp_path: Path) -> None:
    text = '[ssh]\nuser = "ops"\n[[hosts]]\nname = "a"\naddress = "192.0.2.1"\n[consul]\njoin = ["192.0.2.1"]\ngossip_key = "k"\nca = "ca.pem"\n'
    (tmp_path / "k").write_text("short")
    (tmp_path / "ca.pem").write_text(Authority().pem, "utf-8-sig")
    with pytest.raises(BadDocument, match=r"consul\.ca: ca\.pem: Consul would not see all of it") as caught:
        read_inputs(write(tmp_path, text), tmp_path)
    assert [fault.line for fault in caught.value.faults] == [9]


def test_a_renderers_error_points_to_the_documents_table(tmp_path: Path) -> None:
    text = '[ssh]\nuser = "ops"\n[[hosts]]\nname = "a"\naddress = "192.0.2.1"\n[consul]\njoin = []\ngossip_key = "k"\n'
    (tmp_path / "k").write_text("short")
    source = write(tmp_path, text)
    with pytest.raises(BadDocument) as caught:
        host_variables(source, read_inputs(source, tmp_path), source.fleet.hosts[0])
    assert {fault.line for fault in caught.value.faults} == {6}
    assert "host a: join: name at least one server" in str(caught.value)


def test_a_limit_that_names_no_host_says_which_there_are(tmp_path: Path) -> None:
    with pytest.raises(NotFound, match=r"no host b; it has a"):
        run.chosen(write(tmp_path), ("a", "b"))


def test_without_ansible_the_error_shows_how_to_install_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run, "find_spec", lambda name: None)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Unavailable, match=r"pip install 'ansible-core"):
        run.provision(write(tmp_path), run.Options())


@pytest.mark.parametrize(
    ("line", "installs"),
    [
        ("", r"/var/lib/nodehost/[0-9a-f]{16}/nodegate-\S+\.whl"),
        ('package = "nodegate"', r"/var/lib/nodehost/[0-9a-f]{16}/nodegate-\S+\.whl"),
        ('package = "nodegate[dashboard]"', r"/var/lib/nodehost/[0-9a-f]{16}/nodegate-\S+\.whl\[dashboard\]"),
        ('package = "mine.whl"', r"/var/lib/nodehost/[0-9a-f]{16}/mine\.whl"),
        ('package = "https://files.example.org/n.whl"', r"https://files\.example\.org/n\.whl"),
        (
            'package = "nodegate @ git+https://git.example.org/n.git"',
            r"nodegate @ git\+https://git\.example\.org/n\.git",
        ),
        ('program = "/usr/bin/nodegate"', ""),
    ],
)
def test_pip_never_looks_for_nodegate_in_an_index(tmp_path: Path, line: str, installs: str) -> None:
    (tmp_path / "nodegate.toml").write_text("")
    (tmp_path / "mine.whl").write_text("a wheel")
    source = write(tmp_path, f'{SMALL}[gateway]\nconfig = "nodegate.toml"\n{line}\n')
    variables = host_variables(source, read_inputs(source, tmp_path), source.fleet.hosts[0])
    assert re.fullmatch(installs, variables["nodehost_pip"])


@pytest.mark.parametrize("package", ["nodegate==0.1.0", "nodegate-fork"])
def test_a_package_that_only_an_index_could_have_is_a_fault(tmp_path: Path, package: str) -> None:
    with pytest.raises(
        BadDocument, match=r"fleet\.toml:\d+: gateway\.package: no package index has nodegate"
    ):
        write(tmp_path, f'{SMALL}[gateway]\nconfig = "nodegate.toml"\npackage = "{package}"\n')
