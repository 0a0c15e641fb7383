"""A backup of a running gateway brings up another one with the same state."""

from __future__ import annotations

from contextlib import ExitStack

import pytest
from aiohttp import ClientSession

from support.consul import ConsulAgent
from support.gateway import AFFINE, Gateway, quick_lab, run
from support.kubernetes import ApiServer

pytestmark = pytest.mark.scenario

CALL = {"jsonrpc": "2.0", "id": 1, "method": "eth_gasPrice", "params": []}


@pytest.mark.parametrize("registry", ["embedded", "consul", "kubernetes"])
async def test_nodes_keys_policies_and_bans_survive_the_loss_of_the_host(registry, tmp_path):
    file, policy = str(tmp_path / "backup.tar.gz"), tmp_path / "evm.toml"
    policy.write_text('kind = "evm"\n[methods.eth_gasPrice]\ncost = 7\n')
    with ExitStack() as agents:
        server = agents.enter_context(ApiServer()) if registry == "kubernetes" else None

        def new_settings():
            if registry == "embedded":
                return AFFINE
            if server is not None:
                return AFFINE + server.cluster().toml
            address = agents.enter_context(ConsulAgent()).url.removeprefix("http://")
            return f'{AFFINE}\n[registry]\nurl = "consul://{address}"\n'

        async with quick_lab() as lab, ClientSession() as session:
            (node,) = await lab.start(1, "evm")
            async with Gateway(toml=new_settings(), strict=True) as old:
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

            async with Gateway(toml=new_settings(), strict=True, start=False) as new:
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
