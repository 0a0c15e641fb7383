"""dshackle's includes, and gateways' files that list no upstreams themselves."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from nodegate.cli.nodes.transfer import LocalFiles
from nodegate.errors import BadDocument
from nodegate.nodes.records.lists.includes import MAX_INCLUDES
from nodegate.nodes.records.lists.read import NodeList, read_list


def upstream(name: str, chain: str = "ethereum", port: int = 8545) -> str:
    connection = {"ethereum": {"rpc": {"url": f"http://{name}:{port}"}}}
    return f"upstreams:\n- {json.dumps({'id': name, 'chain': chain, 'connection': connection})}\n"


def main(include: object) -> str:
    return f"host: 0.0.0.0\nport: 2449\ncluster:\n  include: {json.dumps(include)}\n"


def read(folder: Path, include: object, files: dict[str, str]) -> NodeList:
    for name, text in {"dshackle.yaml": main(include), **files}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return read_list(
        main(include), "dshackle.yaml", environ={"NAME": "a"}, disk=LocalFiles(folder / "dshackle.yaml")
    )


@pytest.mark.parametrize(
    "include", ["up/a.yaml", ["./up/a.yaml", "up/a.yaml"], "up/${NAME}.yaml", "/no/such/mount/up/a.yaml"]
)
def test_an_include_is_found_beside_the_main_file(tmp_path, include):
    found = read(tmp_path, include, {"up/a.yaml": upstream("a"), "a.yaml": upstream("other")})
    assert ([node.url for node in found.nodes], found.left_out) == (["http://a:8545"], ())


def test_nested_includes_are_read_once_and_share_the_pools(tmp_path):
    files = {
        "up/a.yaml": upstream("a") + "include: [b.yaml, dshackle.yaml, methods.yaml, empty.yaml]\n",
        "up/b.yaml": upstream("b", "base") + "include: up/a.yaml\n",
        "methods.yaml": "methods: {enabled: []}\n",
        "empty.yaml": "",
    }
    found = read(tmp_path, "up/a.yaml", files)
    assert [(node.id, node.pool) for node in found.nodes] == [("a", "ethereum"), ("b", "base")]
    assert found.left_out == ()


def test_includes_that_are_no_files_are_named(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    assert read(tmp_path, ["a.yaml", "b.yaml", "pipe"], {"a.yaml": upstream("a")}).unusable == (
        "b.yaml",
        "pipe",
    )
    with pytest.raises(BadDocument, match=r"do not exist here.*: b\.yaml"):
        read(tmp_path, "b.yaml", {})


def test_by_default_no_file_is_read(tmp_path):
    (tmp_path / "a.yaml").write_text(upstream("a"))
    with pytest.raises(BadDocument, match=r"import these files one by one: /.*/a\.yaml"):
        read_list(main(str(tmp_path / "a.yaml")), "standard input", kind="evm")


def test_an_error_names_the_included_file_and_its_line(tmp_path):
    with pytest.raises(BadDocument, match=r"b\.yaml:2: nodes\[1\]\.url"):
        read(tmp_path, ["a.yaml", "b.yaml"], {"a.yaml": upstream("a"), "b.yaml": upstream("b", port=99_999)})
    with pytest.raises(BadDocument, match=r"b\.yaml:2: .* is taken by the node in .*a\.yaml:2"):
        read(tmp_path, ["a.yaml", "b.yaml"], {"b.yaml": upstream("a", port=1)})


def test_the_number_of_includes_is_bounded(tmp_path):
    with pytest.raises(BadDocument, match="more than 1000 includes"):
        read(tmp_path, [f"{number}.yaml" for number in range(MAX_INCLUDES + 1)], {})


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("dshackle.yaml", "host: 127.0.0.1\nport: 9000\n"),
        ("config.yaml", "host: 127.0.0.1\nport: 2449\n"),
        ("config.yaml", "host: 127.0.0.1\nport: 9000\ncluster: {upstreams: []}\n"),
        ("config.json", '{"host": "127.0.0.1", "port": 9000, "proxy": {"port": 8545}}'),
        ("-", "host: 127.0.0.1\nport: 9000\nproxy:\n  port: 8545\n"),
        ("config.yaml", "logLevel: warn\nserver: {httpHostV4: 0.0.0.0, httpPort: 4000}\n"),
        ("config.yaml", "projects:\n- id: main\n"),
        ("config.yaml", "server: {port: 9090}\nupstream-config: {}\n"),
        ("config.yaml", "server: {host: 127.0.0.1, port: '8080'}\nendpoints: []\n"),
        ("-", '[server]\nrpc_host = "0.0.0.0"\nrpc_port = 8080\n'),
    ],
)
def test_a_gateways_own_settings_are_no_node(name, text):
    with pytest.raises(BadDocument, match="lists no upstreams"):
        read_list(text, name, kind="evm")


@pytest.mark.parametrize(
    "text", ["host: geth\nport: 8545\ncluster: eu\n", "rpc: http://geth:8545\nmetrics: {port: 6060}\n"]
)
def test_a_single_node_is_still_a_list(text):
    assert [node.url for node in read_list(text, "geth.yaml", kind="evm").nodes] == ["http://geth:8545"]
