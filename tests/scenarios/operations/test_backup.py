"""A backup of a running gateway brings up another one with the same state."""

from __future__ import annotations

from contextlib import ExitStack

import pytest
from aiohttp import ClientSession

from support.clients.keys import outcome
from support.cluster.consul import ConsulAgent
from support.cluster.kubernetes import ApiServer
from support.gateway import QUICK, Gateway, quick_lab, run

pytestmark = pytest.mark.scenario

CALL = {"jsonrpc": "2.0", "id": 1, "method": "eth_gasPrice", "params": []}


@pytest.mark.parametrize("registry", ["embedded", "consul", "kubernetes"])
async def test_nodes_keys_policies_and_bans_survive_the_loss_of_the_host(registry, tmp_path):
    file = str(tmp_path / "backup.tar.gz")
    policy = tmp_path / "evm.toml"
    policy.write_text('kind = "evm"\n[methods.eth_gasPrice]\ncost = 7\n')
    with ExitStack() as agents:
        server = agents.enter_context(ApiServer()) if registry == "kubernetes" else None

        def new_settings():
            if registry == "embedded":
                return QUICK
            if server is not None:
                return QUICK + server.cluster().toml
            address = agents.enter_context(ConsulAgent()).url.removeprefix("http://")
            return f'{QUICK}\n[registry]\nurl = "consul://{address}"\n'

        async with quick_lab() as lab, ClientSession() as session:
            (node,) = await lab.start(1, "evm")
            async with Gateway(toml=new_settings()) as old:
                await old.api("POST", "/api/v1/nodes", {"id": "n", "url": node.url, "kind": "evm"})
                await old.until_serving("n")
                assert (await old.cli("policy", "apply", str(policy))).code == 0
                assert (await old.cli("clients", "ban", "192.0.2.9", "--for", "1h")).code == 0
                key = (await old.cli("keys", "add", "acme", "--json")).json["secret"]
                version = (await old.cli("policy", "show", "--kind", "evm", "--json")).json["policies"][0][
                    "version"
                ]
                assert (await run("backup", file, "--state", str(old.state))).code == 0
                assert (await run("restore", file, "--state", str(old.state), "--replace")).code == 7

            async with Gateway(toml=new_settings(), start=False) as new:
                flag = "--consul" if registry == "consul" else "--registry"
                shared = () if registry == "embedded" else (flag, "--config", str(new.config))
                restored = await run("restore", file, "--state", str(new.state), *shared)
                assert restored.code == 0, restored.err
                assert not shared or f"keys written to {registry.title()}" in restored.err
                await new.start()
                await new.until_serving("n")
                async with session.post(f"{new.url}/{key}", json=CALL) as response:
                    assert "result" in await response.json()
                assert (await new.cli("policy", "show", "--kind", "evm", "--json")).json["policies"][0][
                    "version"
                ] == version
                assert "192.0.2.9" in (await new.cli("clients", "--json")).out
                assert not (await new.status())["registry"]["lost"]


async def test_a_restore_keeps_later_revocations_rotations_tokens_passwords_and_bans(tmp_path):
    file = str(tmp_path / "backup.tar.gz")
    async with Gateway(toml=f'{QUICK}kind = "evm"\n') as gateway, ClientSession() as session:
        state = ("--state", str(gateway.state))
        secrets = {
            name: (await gateway.api("POST", "/api/v1/keys", {"name": name}))["secret"]
            for name in ("revoked", "rotated", "unchanged")
        }
        assert (await run("password", "set", *state, stdin="a leaked password\n")).code == 0
        assert (await run("backup", file, *state)).code == 0
        await gateway.api("DELETE", "/api/v1/keys/revoked")
        new_secret = (await gateway.api("POST", "/api/v1/keys/rotated/rotate", {}))["secret"]
        await gateway.api("POST", "/api/v1/bans", {"client": "192.0.2.9", "seconds": 3600})
        token = (await run("token", "--new", *state)).out
        assert (await run("password", "remove", *state)).code == 0
        await gateway.interrupt()

        restored = await run("restore", file, *state, "--replace", "--json")
        assert (len(restored.json["kept"]), restored.json["warnings"]) == (5, [])
        await gateway.start()
        assert await outcome(session, f"{gateway.url}/{secrets['revoked']}") == "key-revoked"
        assert await outcome(session, f"{gateway.url}/{secrets['rotated']}") == "key-unknown"
        for secret in (new_secret, secrets["unchanged"]):
            assert not (await outcome(session, f"{gateway.url}/{secret}")).startswith("key-")
        assert (await run("token", *state)).out == token
        assert "operator: not set" in (await run("password", "list", *state)).out
        assert "192.0.2.9" in (await gateway.cli("clients", "--json")).out


async def test_a_restore_in_a_cluster_takes_revocations_from_the_registry_and_writes_none_back_undone(
    tmp_path,
):
    file = str(tmp_path / "backup.tar.gz")
    with ConsulAgent() as consul:
        toml = f'{QUICK}kind = "evm"\n\n[registry]\nurl = "consul://{consul.url.removeprefix("http://")}"\n'
        async with Gateway(toml=toml) as gateway:
            await gateway.api("POST", "/api/v1/keys", {"name": "acme"})
            assert (await run("backup", file, "--state", str(gateway.state))).code == 0
            await gateway.api("DELETE", "/api/v1/keys/acme")

        restore = ("restore", file, "--json", "--state", str(tmp_path / "new"))
        assert (await run(*restore)).json["kept"] == ["the revocation of the API key acme"]
        consul.clear("nodegate/")
        assert (await run(*restore, "--replace", "--registry")).code == 0
        assert consul.get("/v1/kv/nodegate/api-keys/acme?raw")["revoked_at"] is not None

        consul.kill()
        restored = await run("restore", file, "--state", str(tmp_path / "other"))
        assert restored.code == 0
        assert "the registry cannot be read" in restored.err
        assert "after the backup: acme;" in restored.err
