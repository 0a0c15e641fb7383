"""Command lines and environment files, as systemd reads them."""

from __future__ import annotations

import platform
import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.errors import BadDocument
from nodegate.host.provision.document import Host, Node, Opening
from nodegate.host.provision.elf import needed_glibc
from nodegate.host.provision.inputs import read_inputs
from nodegate.host.provision.node import environment_line, quoted, rebased_config, start_line
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.rebased import START_SCRIPT, without_pruning
from nodegate.host.provision.variables import host_variables
from support.hosts.hostprogram import unfilled_jar

LINE = st.text(
    st.characters(codec="utf-8", exclude_categories=["Cc", "Cs", "Zl", "Zp"]), min_size=1, max_size=30
)


def test_iri_listens_on_the_loopback_unless_other_clients_are_allowed() -> None:
    node = Node(kind="iri", jar="iri.jar", port=14265, options=("--testnet", "true"))
    line = start_line(node)
    assert line.startswith("/usr/bin/java -Xmx2g -jar /opt/iri/iri.jar --port 14265 --api-host 127.0.0.1 ")
    assert '--neighbors "${NEIGHBORS}" --testnet true' in line
    assert "--api-host 0.0.0.0" in start_line(node.model_copy(update={"api_from": ("192.0.2.1",)}))


def test_a_node_of_iota_rebased_has_grpc_unless_its_file_says_something_of_it() -> None:
    node = Node(kind="rebased", api_from=("192.0.2.1",))
    host = Host(name="n", address="192.0.2.5")
    text = rebased_config("db-path: /db\n", node, host)
    assert yaml.safe_load(text) == {
        "db-path": "/db",
        "json-rpc-address": "0.0.0.0:9000",
        "enable-grpc-api": True,
        "grpc-api-config": {"address": "0.0.0.0:50051"},
    }
    assert "grpc-api-config" not in rebased_config("enable-grpc-api: false\n", node, host)


def test_a_command_is_what_the_operator_wrote() -> None:
    node = Node(
        kind="command",
        command=("/opt/x/x", "--name", "a b", "$NEIGHBORS", "50%"),
        peer_ports=(Opening(port=1),),
    )
    assert start_line(node) == '/opt/x/x --name "a b" $NEIGHBORS "50%%"'


@settings(max_examples=200)
@given(LINE)
def test_an_argument_reaches_the_program_as_it_was_written(word: str) -> None:
    text = quoted(word)
    if text.startswith(("$", '"${')):
        return  # a variable, as documented
    (read,) = shlex.split(text)
    assert read.replace("%%", "%").replace("$$", "$") == word
    assert read.count("%") == 2 * word.count("%")


@settings(max_examples=200)
@given(LINE)
def test_a_value_in_an_environment_file_is_what_a_shell_would_read(value: str) -> None:
    assert shlex.split(environment_line("NAME", value).replace("\\$", "$").replace("\\`", "`")) == [
        f"NAME={value}"
    ]


SMALL = '[ssh]\nuser = "ops"\n[[hosts]]\nname = "a"\naddress = "{address}"\n{host}\n[node]\n'


def variables(folder: Path, node: str, host: str = "", address: str = "192.0.2.1") -> dict[str, Any]:
    """The role's variables for a host with this node."""
    for name in ("iri.jar", "hornet", "iota-node", "geth", "genesis.blob", "migration.blob", "wasp"):
        (folder / name).write_text("x")
    unfilled_jar(folder / "iri.jar")
    (folder / "config.json").write_text("{}")
    (folder / "fullnode.yaml").write_text("external-address: /dns/$HOSTNAME/udp/8084\n")
    (folder / "fleet.toml").write_text(SMALL.format(address=address, host=host) + node)
    source = read_fleet(folder / "fleet.toml")
    return host_variables(source, read_inputs(source, folder), source.fleet.hosts[0])


@pytest.mark.parametrize(
    ("node", "start", "packages", "paths"),
    [
        ('kind = "iri"\njar = "iri.jar"', "/usr/bin/java -Xmx2g -jar /opt/iri/iri.jar", {"default-jre-headless"}, {"/opt/iri/iri.jar"}),
        ('kind = "iri"\njar = "iri.jar"\njava_package = ""', "/usr/bin/java", set(), {"/opt/iri/iri.jar"}),
        ('kind = "hornet"', "/opt/hornet/hornet --config config.json --restAPI.bindAddress=127.0.0.1:14265", set(),
         {"/opt/hornet/hornet", "/var/lib/hornet/config.json"}),
        ('kind = "rebased"', "/opt/iota-node/iota-node --config-path /opt/iota/config/fullnode.yaml", set(),
         {"/opt/iota-node/iota-node", "/var/lib/iota-node/config/genesis.blob", "/var/lib/iota-node/config/migration.blob"}),
        ('kind = "geth"', "/opt/geth/geth --datadir /var/lib/geth --http --http.addr 127.0.0.1", set(), {"/opt/geth/geth"}),
        ('kind = "command"\nname = "wasp"\nprogram = "wasp"\ncommand = ["/opt/wasp/wasp", "-x"]', "/opt/wasp/wasp -x", set(),
         {"/opt/wasp/wasp"}),
    ],
)  # fmt: skip
def test_each_kind_is_started_with_what_the_document_brings(
    tmp_path: Path, node: str, start: str, packages: set[str], paths: set[str]
) -> None:
    role_vars = variables(tmp_path, node)
    assert role_vars["nodehost_node"]["start"].startswith(start)
    assert {name for name in role_vars["nodehost_packages"] if "jre" in name} == packages
    uploads = {item["path"]: item for item in role_vars["nodehost_uploads"]}
    assert set(uploads) == paths
    (unit,) = role_vars["nodehost_part_units"]
    assert paths <= set(unit["restart_on"])
    name = role_vars["nodehost_node"]["name"]
    assert {uploads[path]["owner"] for path in paths if path.startswith("/opt/")} == {"root"}
    assert {uploads[path]["owner"] for path in paths if path.startswith("/var/")} <= {name}
    assert f"/var/lib/{name}" in {item["path"] for item in role_vars["nodehost_directories"]}


def test_an_iota_rebased_node_advertises_the_hosts_own_address(tmp_path: Path) -> None:
    for address, place in (("192.0.2.1", "/ip4/192.0.2.1/"), ("a.example.org", "/dns/a.example.org/")):
        role_vars = variables(tmp_path, 'kind = "rebased"', address=address)
        (file,) = role_vars["nodehost_part_files"]
        assert place in file["content"]
        assert (file["mode"], file["owner"]) == ("0600", "iota-node")
    assert "/opt/iota" in {item["path"] for item in role_vars["nodehost_directories"]}
    assert (role_vars["nodehost_node"]["stop"], role_vars["nodehost_node"]["home"]) == (120, "/opt/iota")


def test_a_hosts_own_neighbours_win_and_those_of_the_host_stay_where_none_are_named(tmp_path: Path) -> None:
    node = 'kind = "iri"\njar = "iri.jar"\nneighbours = ["tcp://192.0.2.9:1"]'
    for host, neighbours in (
        ("", ["tcp://192.0.2.9:1"]),
        ('neighbours = ["tcp://192.0.2.8:1"]', ["tcp://192.0.2.8:1"]),
    ):
        node_vars = variables(tmp_path, node, host)["nodehost_node"]
        assert (node_vars["neighbours"], node_vars["neighbours_kept"]) == (neighbours, False)
    assert variables(tmp_path, 'kind = "iri"\njar = "iri.jar"')["nodehost_node"]["neighbours_kept"]
    peers = ["/dns/a.example.org/tcp/1/p2p/12D3", "/dns/b.example.org/tcp/1/p2p/12D3"]
    node_vars = variables(tmp_path, f'kind = "hornet"\nneighbours = {peers}')["nodehost_node"]
    assert node_vars["start"].endswith(f" --p2p.peers={','.join(peers)}")
    assert node_vars["neighbours_kept"]
    assert "p2p" not in variables(tmp_path, 'kind = "hornet"')["nodehost_node"]["start"]


def test_iri_gets_what_newer_javas_need_unless_the_document_says_otherwise(tmp_path: Path) -> None:
    node_vars = variables(tmp_path, 'kind = "iri"\njar = "iri.jar"\nmemory = "2G"\nenvironment = {A = "1"}')[
        "nodehost_node"
    ]
    assert [line.partition("=")[0] for line in node_vars["environment"]] == ["A", "JDK_JAVA_OPTIONS"]
    assert (node_vars["memory"], node_vars["stop"]) == ("2G", 60)
    assert variables(tmp_path, 'kind = "geth"')["nodehost_node"]["environment"] == []


def test_an_archive_node_prunes_nothing_and_takes_no_snapshot(tmp_path: Path) -> None:
    (file,) = variables(tmp_path, 'kind = "rebased"\narchive = true')["nodehost_part_files"]
    config = yaml.safe_load(file["content"])
    assert list(config["authority-store-pruning-config"].values()) == [18446744073709551615] * 2
    assert config["external-address"] == "/ip4/192.0.2.1/udp/8084"
    for node, words in (
        ('kind = "rebased"\narchive = true\nsnapshot = "mainnet"', "must sync from genesis"),
        ('kind = "geth"\narchive = true', 'needs kind = "rebased"'),
    ):
        with pytest.raises(BadDocument, match=words):
            variables(tmp_path, node)


def test_an_archive_node_keeps_its_other_pruning_settings_but_not_that_of_the_indexes() -> None:
    published = "authority-store-pruning-config: {num-epochs-to-retain: 1, num-epochs-to-retain-for-indexes: 7, smooth: true}"
    pruning = yaml.safe_load(without_pruning(published))["authority-store-pruning-config"]
    assert pruning.keys() == {"num-epochs-to-retain", "num-epochs-to-retain-for-checkpoints", "smooth"}
    assert [without_pruning(text) for text in ("", "[", "- a", "authority-store-pruning-config: 1")] == [
        None
    ] * 4


def test_an_interrupted_restore_keeps_its_files_and_starts_no_node(tmp_path: Path) -> None:
    tool = tmp_path / "iota-tool"
    tool.write_text(
        '#!/bin/sh -e\nwhile [ "$1" != --path ]; do shift; done\n'
        'if mkdir "$2/staging"; then echo first > "$2/staging/store"; exit 1; fi\nmv "$2/staging" "$2/live"\n'
    )
    tool.chmod(0o755)
    command = ["sh", "-c", START_SCRIPT, "start", tool, "mainnet", tmp_path / "db", "genesis", "echo", "node"]
    outputs = [subprocess.run(command, capture_output=True, text=True, check=False).stdout for _ in range(2)]
    assert [each.endswith("\nnode\n") for each in outputs] == [False, True]
    assert [each.name for each in (tmp_path / "db").iterdir()] == ["live"]
    assert (tmp_path / "db/live/store").read_text() == "first\n"


def test_a_program_needs_the_newest_version_of_the_c_library_that_it_names(tmp_path: Path) -> None:
    installed = tuple(map(int, platform.libc_ver()[1].split(".")[:2]))
    shell = Path("/bin/bash")
    assert (2, 17) <= needed_glibc(shell) <= installed
    program = tmp_path / "iota-node-for-a-newer-system"
    version = "GLIBC_{}.{}".format(*needed_glibc(shell)).encode()
    program.write_bytes(shell.read_bytes().replace(version, b"GLIBC_9.99"))
    needs = variables(tmp_path, f'kind = "rebased"\nprogram = "{program.name}"')["nodehost_needs"]
    assert needs["glibc"] == {program.name: [9, 99]}
    for content in (b"#!/bin/sh\n", shell.read_bytes()[:100], b"\x7fELF\x02\x01" + b"\xff" * 99):
        program.write_bytes(content)
        assert needed_glibc(program) is None
