"""Nodes that somebody sells access to: behind a name, a path and a key, which nobody gets to see."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.lab.evm.rpc_provider import LabProvider, Terms
from support import until
from support.certificates import Authority
from support.clients.programs import output_of
from support.gateway import QUICK, Gateway, flowing, served_by, unharmed
from support.nodes.anvil import Anvil, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]

TYPED = "4f1d0c8ab27e4d3f9a60c5e2b8d71f36"
KEPT = "kept-in-a-file-7625"
NEXT = "the-next-one-90125"
HEIGHT = b'{"jsonrpc":"2.0","id":1,"method":"eth_blockNumber","params":[]}'
MAY_HAVE_KEYS = {
    "registry.db",
    "registry.db-journal",
    "registry.db-wal",
    "backup-registry.db",
    "haproxy/maps/provider_secrets.map",
    "keys/typed",
}


def holders(state: Path, *secrets: str) -> dict[str, int]:
    """The files below `state` that hold one of these, with their modes."""
    found = {}
    for path in state.rglob("*"):
        with suppress(FileNotFoundError):  # a draft that has taken the place of its file meanwhile
            if path.is_file() and any(secret.encode() in path.read_bytes() for secret in secrets):
                found[str(path.relative_to(state))] = path.stat().st_mode & 0o777
    return found


async def test_providers_serve_like_other_nodes_and_their_keys_are_seen_nowhere(tmp_path: Path) -> None:
    authority = Authority()
    file = tmp_path / "example"
    (tmp_path / "ca.pem").write_text(authority.pem)
    file.write_text(f"\ufeff{KEPT}\r\n")
    toml = QUICK.replace("[pools.main]\n", f'[pools.main]\ntls_ca = "{tmp_path / "ca.pem"}"\n')
    # Both providers run in this process. On a busy machine, it needs longer than the default for 100 TLS handshakes.
    toml += "connect_timeout = 10\n"
    in_path = Terms(key=TYPED, host="localhost")
    in_header = Terms(key=f"Bearer {KEPT}", header="Authorization", host="eth.example.org")
    async with (
        Anvil("chain") as node,
        LabProvider(node.url, in_path, tls=authority.context(tmp_path, "localhost")) as first,
        LabProvider(node.url, in_header, tls=authority.context(tmp_path, "eth.example.org")) as second,
        Gateway(toml=toml) as gateway,
    ):
        said = await gateway.cli("nodes", "add", first.url, "--id", "typed", "--no-tls-verify")
        assert said.code == 0, said.err
        assert TYPED not in said.out + said.err
        named = {
            "id": "named",
            "kind": "evm",
            "url": f"https://eth.example.org:{second.port}/v3",
            "address": "127.0.0.1",
            "headers": {"Authorization": "Bearer {key}"},
            "key": f"file:{file}",
        }
        await gateway.api("POST", "/api/v1/nodes", named)
        await gateway.until_serving("typed", "named")
        pids = gateway.haproxy_pids

        # A library with its defaults.
        assert (await output_of("burst.mjs", gateway.url))["balances"] == 300

        # The provider takes nothing but its next key.
        file.write_text(NEXT)
        second.terms, before = replace(in_header, key=f"Bearer {NEXT}"), second.calls.total()
        await until(lambda: second.calls.total() > before, what="the new key is in use")
        await gateway.until_serving("named")
        secrets = gateway.state / "haproxy" / "maps" / "provider_secrets.map"
        await until(lambda: NEXT in secrets.read_text(), what="HAProxy has the new key, too")

        async with gateway.load(bodies=(HEIGHT,), expect=b'"result"') as stream:
            await served_by(stream, "typed", "named")
            file.unlink()
            gone = f"its last key stays in use: the key file {file} cannot be read: No such file or directory"
            await gateway.until_node("named", lambda row: gone in row["reasons"], "says that its key is gone")
            await served_by(stream, "typed", "named")
            await first.stop()
            await flowing(stream, 100)
            await gateway.until_out("typed")
        unharmed(stream.report())
        assert gateway.haproxy_pids == pids, "nothing was reloaded"

        # What can be seen of all that.
        exported = await gateway.cli("nodes", "export")
        again = await gateway.cli("nodes", "import", "-", "--update", "--json", stdin=exported.out)
        shown = [
            exported.out,
            json.dumps(await gateway.status()),
            json.dumps(await gateway.plan()),
            gateway.log,
        ]
        assert not [text for text in shown if TYPED in text or KEPT in text or NEXT in text]
        assert again.json["unchanged"] == 2
        found = holders(gateway.state, TYPED, KEPT, NEXT)
        assert set(found) <= MAY_HAVE_KEYS
        assert set(found.values()) == {0o600}
