from __future__ import annotations

from pathlib import Path

import pytest

from nodegate.base.documents import load
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.dry_run import GuardRequest, validate_request
from nodegate.settings.load import load_settings
from support.daemon.daemon_double import Command
from support.daemon.forked import run_forked


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "nodegate.toml"


def test_the_file_is_whole_and_valid_and_never_written_over(command: Command, file: Path) -> None:
    nodes = ("--node", "iri=http://192.0.2.1:14265", "--node", "evm=http://192.0.2.2:8545/rpc")
    done = command("init", str(file), *nodes, "--listen", "*:443", "--alerts", "https://hooks.slack.com/x")
    assert (done.code, done.out) == (0, "")
    assert f"nodegate up -c {file}" in done.err
    assert command("config", "check", str(file)).code == 0
    settings = load_settings(file, {})
    assert settings.gateway.listen == ("*:443",)
    assert [(node.url, node.kind, node.pool) for node in settings.nodes] == [
        ("http://192.0.2.1:14265", "iri", "main"),
        ("http://192.0.2.2:8545/rpc", "evm", "evm"),
    ]
    assert settings.pools["evm"].upstream_path == "/rpc"
    assert settings.alerts.channels["chat"].kind == "slack"
    assert file.stat().st_mode & 0o777 == 0o600  # the webhook's URL is a secret

    again = command("init", str(file), "--node", "iri=http://192.0.2.3:14265")
    assert (again.code, "--force" in again.err) == (7, True)
    assert "192.0.2.3" not in file.read_text()
    assert command("init", str(file), "--node", "iri=http://192.0.2.3:14265", "--force").code == 0
    assert "192.0.2.3" in file.read_text()


def test_a_nodes_key_is_written_too_where_only_its_owner_reads_it(command: Command, file: Path) -> None:
    key = "0123456789abcdef0123456789abcdef"
    nodes = ("--node", f"evm=https://a.example/v3/{key}", "--node", "evm=https://user:pass@b.example")
    done = command("init", str(file), *nodes)
    assert done.code == 0, done.err
    assert file.stat().st_mode & 0o777 == 0o600
    assert [(node.url, node.key, node.headers) for node in load_settings(file, {}).nodes] == [
        ("https://a.example/v3/{key}", key, {}),
        ("https://b.example", "user:pass", {"Authorization": "Basic {key}"}),
    ]


def test_invalid_input_is_prompted_for_again(file: Path) -> None:
    answers = "\nirc=http://192.0.2.1\niri=http://192.0.2.1:14265\n0.0.0.0\n0.0.0.0:80\nchat\n\n"
    done = run_forked("nodegate", "init", file, stdin=answers)
    assert done.returncode == 0, done.stderr
    for words in ("did you mean '0.0.0.0:14267'?", "must be an http or https URL", "Wrote "):
        assert words in done.stderr
    assert load_settings(file, {}).gateway.listen == ("0.0.0.0:80",)


def test_a_wrong_option_writes_nothing(command: Command, file: Path) -> None:
    node = ("--node", "iri=http://192.0.2.1:14265")
    for wrong in (("--listen", "80"), ("--alerts", "chat"), ("--node", "irc=http://192.0.2.2")):
        assert command("init", str(file), *node, *wrong).code == 3
    assert not file.exists()


def test_no_pool_is_asked_to_cache_changing_state(command: Command, file: Path) -> None:
    nodes = ("--node", "evm=http://192.0.2.1:8545", "--node", "rebased=http://192.0.2.2:9000")
    assert command("init", str(file), *nodes).code == 0
    settings = load_settings(file, {})
    assert [settings.pool(node.pool).cache_changing_state for node in settings.nodes] == [False, False]


@pytest.mark.parametrize(
    ("node", "listen"),
    [
        ("evm=https://a.example/v3/0123456789abcdef0123456789abcdef", "127.0.0.1:14267"),
        ("evm=https://a.example", "[::]:14267"),
        ("bitcoin=http://user:pass@192.0.2.1:8332", "[::]:14267"),
    ],
)
def test_a_providers_key_is_not_offered_to_other_hosts(
    node: str, listen: str, command: Command, file: Path
) -> None:
    assert command("init", str(file), "--node", node).code == 0
    assert load_settings(file, {}).gateway.listen == (listen,)


def test_a_validator_gets_a_key_that_may_set_fee_recipients(command: Command, file: Path) -> None:
    done = command("init", str(file), "--node", "beacon=http://192.0.2.1:5052")
    path = load_settings(file, {}).pool("main").policy
    assert path is not None
    assert done.out.strip("/\n") not in path.read_text()
    policy = load_policy("beacon", load(path)).policy
    for prefix, rule in (("", "method-restricted"), (done.out.strip(), "")):
        target = f"{prefix}/eth/v1/validator/prepare_beacon_proposer".encode()
        assert (
            validate_request(policy, GuardRequest(target=target, body=b"[]", peer="127.0.0.1")).rule == rule
        )
