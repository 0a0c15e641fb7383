"""What operators get wrong: one clear message, an exit code, nothing half-started, nothing lost."""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import pytest

from nodegate import cli
from support.gateway import Gateway, flowing, ids, quick_lab, run, unharmed
from support.sharing import ON_FILE_LOOP, per_file

pytestmark = pytest.mark.scenario

NewCertificate = Callable[[str], bytes]


async def refused(gateway: Gateway, *, code: int) -> str:
    """What `nodegate up` says when it does not start. Nothing may be left of it."""
    said = len(gateway.log)
    admin = gateway.state / "admin"
    assert not admin.exists()
    await gateway.start(ready=False)
    exit_code = await gateway.ended()
    words = gateway.log[said:]
    assert exit_code == code, words
    assert "Traceback" not in words
    assert words.startswith("nodegate: ")
    assert gateway.haproxies() == []
    assert not admin.exists()
    return words


def listening(place: str) -> socket.socket:
    """Somebody else's listener."""
    host, _, port = place.rpartition(":")
    other = socket.socket()
    other.bind((host, int(port)))
    other.listen()
    return other


NODE = '[[nodes]]\nkind = "iri"\n'


@pytest.mark.parametrize(
    ("toml", "line", "words"),
    [
        ("[probe]\nintervall = 3\n", 2, "probe.intervall"),
        ("[prob]\ninterval = 3\n", 1, "prob"),
        ("[probe]\ninterval = 'often'\n", 2, "probe.interval"),
        ("[probe]\ninterval = 0\n", 2, "probe.interval"),
        ("[probe\ninterval = 3\n", 1, ""),
        ("[gateway]\nlisten = ['14267']\n", 2, "gateway.listen"),
        (NODE + 'url = "ftp://127.0.0.1"\n', 3, "nodes[0].url"),
        (NODE + 'url = "http://user@127.0.0.1"\n', 3, "nodes[0].url"),
        (NODE + 'url = "127.0.0.1:14265"\n', 3, "nodes[0].url"),
        ("[[nodes]]\nkind = 'irj'\nurl = 'http://127.0.0.1:1'\n", 2, "nodes[0].kind"),
        (
            NODE + "id = 'a'\nurl = 'http://127.0.0.1:1'\n" + NODE + "id = 'a'\nurl = 'http://127.0.0.1:2'\n",
            7, "'a' is taken by the node in line",
        ),
        (
            NODE + "url = 'http://127.0.0.1:1'\n[[nodes]]\nkind = 'evm'\nurl = 'http://127.0.0.1:2'\n",
            5, "pool 'main' holds iri nodes, this one is evm",
        ),
        (NODE + "url = 'http://127.0.0.1:1'\noptions = {colour = 'red'}\n", 4, "colour"),
        ("[pools.a]\npaths = ['/x']\n[pools.b]\npaths = ['/x']\n", 3, "'/x'"),
        ("[pools.main]\nbalance = 'random'\n", 2, "pools.main.balance"),
        ("[gateway]\ntls_certificate = 'none.pem'\n", 2, "none.pem"),
        ("[gateway]\nhaproxy = 'no-haproxy'\n", 2, "no-haproxy"),
        ("[pools.main]\ntls_ca = 'none.pem'\n", 2, "none.pem"),
    ],
)  # fmt: skip
def test_a_wrong_line_in_the_file_is_named_with_its_key(
    toml: str, line: int, words: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "nodegate.toml"
    state = tmp_path / "s"
    file.write_text(toml)
    for command in (["up", "--config", str(file), "--state", str(state)], ["config", "check", str(file)]):
        assert cli.run(command) == 3
        message = capsys.readouterr().err
        assert message.startswith(f"nodegate: {file}:{line}: ")
        assert words in message
    assert not state.exists()  # it was not even begun


async def test_all_errors_are_reported_at_once() -> None:
    toml = "[probe]\nintervall = 3\n[gateway]\nadmin = 7\n" + NODE + 'url = "nothing"\n'
    async with Gateway(toml=toml, start=False) as gateway:
        message = await refused(gateway, code=3)
        assert len(message.splitlines()) == 3


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("--node", "iri:http://127.0.0.1:1"), "KIND=URL"),
        (("--node", "iri=127.0.0.1:14265"), "is not a URL"),
        (("--node", "irj=http://127.0.0.1:1"), "irj"),
        (("--node", "iri=http://127.0.0.1:1", "--node", "iri=http://127.0.0.1:1"), "taken by --node"),
        (
            ("--listen", "nowhere"),
            "'nowhere' is not HOST:PORT with a port from 1 to 65535; did you mean 'nowhere:14267'?\n",
        ),
        (("--admin", "127.0.0.1:99999"), "HOST:PORT"),
        (("--config", "/nowhere/nodegate.toml"), "/nowhere/nodegate.toml"),
        (("--frobnicate",), "--frobnicate"),
    ],
)
def test_a_wrong_option_is_named(
    arguments: tuple[str, ...], words: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    state = tmp_path / "s"
    assert cli.run(["up", "--state", str(state), *arguments]) == 3
    assert words in capsys.readouterr().err
    assert not state.exists()


def test_a_wrong_variable_is_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NODEGATE_PROBE__INTERVAL", "soon")
    assert cli.run(["up", "--state", str(tmp_path / "s")]) == 3
    assert "NODEGATE_PROBE__INTERVAL" in capsys.readouterr().err


@pytest.mark.parametrize("kind", ["no key", "other key", "nonsense", "a directory"])
async def test_an_unusable_certificate_is_reported_before_anything_starts(
    kind: str, new_certificate: NewCertificate, tmp_path: Path
) -> None:
    file = tmp_path / "gateway.pem"
    one, other = (pem.partition(b"-----BEGIN PRIVATE") for pem in map(new_certificate, ("one", "other")))
    if kind == "a directory":
        file.mkdir()
    else:
        content = {
            "no key": one[0],
            "other key": one[0] + other[1] + other[2],
            "nonsense": b"-----BEGIN CERTIFICATE-----\nx\n-----BEGIN PRIVATE KEY-----\n",
        }[kind]
        file.write_bytes(content)
    async with Gateway(toml=f'[gateway]\ntls_certificate = "{file}"\n', start=False) as gateway:
        message = await refused(gateway, code=3)
        assert f"{gateway.config}:2: gateway.tls_certificate: {file}" in message
        assert len(message.splitlines()) == 1


async def test_a_clients_port_in_use_is_named_and_nothing_starts() -> None:
    async with quick_lab() as lab:
        await lab.start(1)
        async with Gateway(lab.nodes, start=False) as gateway:
            with listening(gateway.listen):
                message = await refused(gateway, code=7)
            assert gateway.listen in message
            assert "in use" in message
            free = message.splitlines()[1].partition("add: --listen 127.0.0.1:")[2]
            assert free.isdigit()
            assert not gateway.admin.endswith(f":{free}")
            await gateway.start()  # once the port is free, all is well
            await gateway.until_serving("iri-1")


async def test_the_port_of_another_gateway_is_in_use_too() -> None:
    async with Gateway() as first, Gateway(start=False) as second:
        second.listen = first.listen
        message = await refused(second, code=7)
        assert first.listen in message
        assert len(first.haproxies()) == 2


async def test_an_admin_port_in_use_is_named_and_nothing_starts() -> None:
    async with Gateway(start=False) as gateway:
        with listening(gateway.admin):
            message = await refused(gateway, code=7)
        assert gateway.admin in message
        assert message.splitlines()[1].partition("add: --admin 127.0.0.1:")[2].isdigit()


async def test_a_haproxy_that_runs_already_is_left_alone_when_the_admin_port_is_in_use() -> None:
    async with quick_lab() as lab:
        await lab.start(1)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving("iri-1")
            pids = gateway.haproxy_pids
            await gateway.kill()
            with listening(gateway.admin):
                await gateway.start(ready=False)
                assert await gateway.ended() == 7
            assert gateway.haproxy_pids == pids
            async with gateway.load() as stream:
                await flowing(stream)
            unharmed(stream.report())


@pytest.mark.parametrize(
    ("output", "words"),
    [
        ("HAProxy version 2.6.12-1+deb12u1 2023/12/16 - https://haproxy.org/", "2.6.12"),
        ("HA-Proxy version 1.8.19-1 2019/02/11", "version"),
        ("HAProxy version 2.8.5 2023/12/07\nFeature list : -OPENSSL +LUA", "without TLS"),
        ("this is not HAProxy", "does not report an HAProxy version"),
    ],
)
async def test_a_haproxy_that_will_not_do_is_refused_with_its_version(
    output: str, words: str, tmp_path: Path
) -> None:
    binary = tmp_path / "haproxy"
    binary.write_text(f"#!/bin/sh\ncat <<'END'\n{output}\nEND\n")
    binary.chmod(0o755)
    async with Gateway(toml=f'[gateway]\nhaproxy = "{binary}"\n', start=False) as gateway:
        message = await refused(gateway, code=9)
        assert str(binary) in message
        assert words in message
        assert "gateway.haproxy" in message
        assert len(message.splitlines()) == 1


async def test_a_state_directory_that_is_a_file_is_an_error() -> None:
    async with Gateway(start=False) as gateway:
        gateway.state.write_text("not a directory")
        await gateway.start(ready=False)
        assert await gateway.ended() == 4
        (message,) = gateway.log.splitlines()
        assert str(gateway.state) in message
        assert gateway.state.read_text() == "not a directory"


async def test_a_state_directory_with_too_long_a_path_is_an_error() -> None:
    async with Gateway(start=False) as gateway:
        gateway.state = gateway.home / ("long" * 30)
        message = await refused(gateway, code=9)
        assert "too long" in message
        assert "--state" in message
        assert len(message.splitlines()) == 1


async def test_damaged_files_that_nodegate_can_regenerate_are_regenerated() -> None:
    groups = (
        ("haproxy/haproxy.cfg",),
        ("haproxy/haproxy.cfg", "haproxy/haproxy.cfg.good"),
        ("haproxy/maps/routes.map", "haproxy/maps/methods.map"),
        ("lock", "admin"),
    )
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes[:1]) as gateway:
            extra = lab.nodes[1]
            await gateway.api("POST", "/api/v1/nodes", {"id": extra.id, "url": extra.url, "kind": "iri"})
            await gateway.until_serving(*ids(lab.nodes))
            for names in groups:
                await gateway.kill()
                gateway.kill_haproxy()
                for name in names:
                    (gateway.state / name).write_bytes(b"\xff\xfe\x00 spoiled \x80\n")
                await gateway.start()
                await gateway.until_serving(*ids(lab.nodes))
                async with gateway.load() as stream:
                    await flowing(stream)
                unharmed(stream.report())


async def test_a_damaged_token_is_reported_and_not_overwritten() -> None:
    async with Gateway() as gateway:
        assert await gateway.interrupt() == 0
        token = gateway.state / "token"
        token.write_bytes(b"\xff\xfe\x80")
        message = await refused(gateway, code=4)
        assert str(token) in message
        assert token.read_bytes() == b"\xff\xfe\x80"


async def test_a_wrong_file_does_not_take_a_running_gateway_down() -> None:
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            good = gateway.config.read_text()
            async with gateway.load() as stream:
                await gateway.terminate()
                gateway.config.write_text(good + "[gatway]\n")
                await gateway.start(ready=False)
                assert await gateway.ended() == 3
                await flowing(stream)
                gateway.config.write_text(good)
                await gateway.start()
                await flowing(stream)
            unharmed(stream.report())


@per_file
async def gateway() -> AsyncIterator[Gateway]:
    """A gateway with the node iri-1, for cases in which it refuses every change."""
    async with quick_lab() as lab, Gateway(await lab.start(1)) as gateway:
        yield gateway


BAD_NODES: list[tuple[dict[str, object], str]] = [
    ({"url": "ftp://x", "kind": "iri"}, "url"),
    ({"url": "http://127.0.0.1:1", "kind": "irj"}, "kind"),
    ({"url": "http://127.0.0.1:1", "kind": "evm"}, "kind"),  # the pool holds iri nodes
    ({"url": "http://127.0.0.1:1", "kind": "iri", "weight": 257}, "weight"),
    ({"url": "http://127.0.0.1:1", "kind": "iri", "colour": "red"}, "colour"),
    ({"url": "http://127.0.0.1:1", "kind": "iri", "id": "a b"}, "id"),
]


@ON_FILE_LOOP
async def test_a_bad_node_is_refused_with_the_key_and_the_fleet_stays_as_it_is(gateway: Gateway) -> None:
    for document, key in BAD_NODES:
        answer = await gateway.api("POST", "/api/v1/nodes", document, expect=422)
        assert key in [fault["key"] for fault in answer["error"]["faults"]], document
    assert set(await gateway.nodes()) == {"iri-1"}


@ON_FILE_LOOP
async def test_commands_explain_what_they_refuse(gateway: Gateway) -> None:
    url = (await gateway.nodes())["iri-1"]["url"]
    cases = [
        (("nodes", "add", url, "--kind", "iri", "--id", "iri-1"), 7, "iri-1"),
        (("nodes", "remove", "iri-1"), 5, "nodegate.toml"),
        (("nodes", "drain", "nobody"), 6, "nobody"),
        (("nodes", "show", "nobody"), 6, "nobody"),
        (("nodes", "add", "nonsense", "--kind", "iri"), 3, "url"),
    ]
    for arguments, code, words in cases:
        done = await gateway.cli(*arguments)
        assert done.code == code, done
        assert words in done.err
        assert "Traceback" not in done.err
    not_nodegate = await run("status", "--admin", url, "--token", "x")
    assert not_nodegate.code == 8
    assert url in not_nodegate.err
    assert set(await gateway.nodes()) == {"iri-1"}


@ON_FILE_LOOP
async def test_a_wrong_token_is_reported(gateway: Gateway) -> None:
    done = await run("status", "--admin", f"http://{gateway.admin}", environ={"NODEGATE_TOKEN": "wrong"})
    assert done.code == 5
    assert "token" in done.err
    assert oct(os.stat(gateway.state / "token").st_mode & 0o777) == "0o600"
