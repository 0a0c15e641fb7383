"""What the options of `nodegate up` make of the settings."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.cli.shared.settings import settings_for
from nodegate.errors import BadDocument


def test_a_source_of_the_command_line_joins_those_of_the_file(tmp_path: Path) -> None:
    config = tmp_path / "nodegate.toml"
    config.write_text('[[sources]]\nurl = "dns://x:1"\nkind = "evm"\n')
    settings = settings_for(config, {}, sources=["docker:///run/docker.sock"])
    assert [(one.url, one.kind) for one in settings.sources] == [
        ("dns://x:1", "evm"),
        ("docker:///run/docker.sock", None),
    ]


def test_a_source_that_is_none_is_named_as_it_was_typed() -> None:
    with pytest.raises(BadDocument, match=r"^--source dokcer:///x: .*did you mean 'docker'\?$"):
        settings_for(None, {}, sources=["dokcer:///x"])


def test_options_win_over_the_file_and_leave_the_rest_of_it(tmp_path: Path) -> None:
    config = tmp_path / "nodegate.toml"
    config.write_text('[gateway]\nadmin = "127.0.0.1:1"\nlisten = ["127.0.0.1:2"]\nhealth = "127.0.0.1:3"\n')
    gateway = settings_for(config, {}).gateway
    assert (gateway.admin, gateway.listen, gateway.health) == ("127.0.0.1:1", ("127.0.0.1:2",), "127.0.0.1:3")
    gateway = settings_for(config, {}, admin="127.0.0.1:4", listen=["127.0.0.1:5"]).gateway
    assert (gateway.admin, gateway.listen, gateway.health) == ("127.0.0.1:4", ("127.0.0.1:5",), "127.0.0.1:3")


@pytest.mark.parametrize(
    ("file", "pools"),
    [
        ("", ["main", "evm", "main"]),
        ('[pools.main]\nkind = "evm"\n', ["iri", "main", "iri"]),
        ('[[nodes]]\nkind = "evm"\nurl = "http://192.0.2.9"\n', ["iri", "main", "iri"]),
    ],
)
def test_nodes_of_another_kind_than_the_main_pools_have_a_pool_of_their_own(
    file: str, pools: list[str], tmp_path: Path
) -> None:
    config = tmp_path / "nodegate.toml"
    config.write_text(file)
    typed = ["iri=http://192.0.2.1:14265", "evm=http://192.0.2.2/rpc", "iri=http://192.0.2.3:14265"]
    settings = settings_for(config, {}, nodes=typed)
    assert [node.pool for node in settings.nodes][-3:] == pools
    assert settings.pools[pools[1]].upstream_path == "/rpc"
    assert [name for name, pool in settings.pools.items() if pool.upstream_path] == [pools[1]]


@pytest.mark.parametrize(
    ("nodes", "words"),
    [
        (["http://192.0.2.1"], r"^--node http://192.0.2.1: write KIND=URL"),
        (["moon=http://192.0.2.1"], r"^--node moon=http://192.0.2.1: .*moon"),
        (["iri=ftp://192.0.2.1"], r"^--node iri=ftp://192.0.2.1: url: "),
        (["iri=http://192.0.2.1:1"] * 2, r"is taken by --node iri=http://192.0.2.1:1$"),
    ],
)
def test_a_node_that_cannot_be_is_named_as_it_was_typed(nodes: list[str], words: str) -> None:
    with pytest.raises(BadDocument, match=words):
        settings_for(None, {}, nodes=nodes)
