"""The stored state of every release opens whole in this version.

Beside this file there is a folder for each release. `alone.tar.xz` and `consul.tar.xz` are state directories that the
release wrote, with a registry of its own and on Consul. The `.json` files beside them say what it knew when it was
started again on them, and `keys.json` what was in Consul. Later releases also have the files of the other tests here.

A change to a stored format comes with a migration, and these tests show that it works. A release's folder is never
changed. `docs/developers/release.md` says how to write one.
"""

from __future__ import annotations

import base64
import json
import re
from pathlib import Path

import pytest

from nodegate.haproxy.contract.decision import Outcome
from nodegate.relay.guards import Guards
from released import life
from released.records import lost, of_each_release_with, releases_with, unpack
from released.sources import last_release
from support import free_port, until
from support.cluster.consul import ConsulAgent, consul_binary
from support.daemon.portal_rig import MailServer
from support.packages.checkout import ROOT

of_each_release = of_each_release_with("alone.tar.xz")


def test_each_release_in_the_changelog_has_samples() -> None:
    """The samples select the tests, so a release without them would silently go untested."""
    _, *released = re.findall(r"^## (.+)", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE)
    assert [folder.name for folder in releases_with("alone.tar.xz")] == released[::-1]


def test_the_relay_reads_the_compiled_policies_of_the_running_release(tmp_path: Path) -> None:
    """During an upgrade the relay is replaced before HAProxy gets the new policies."""
    unpack(last_release() / "alone.tar.xz", tmp_path)
    guard = Guards(tmp_path / "haproxy/maps/guard.map").for_policy("iri")
    assert guard.validate_body(b'{"command":"getNodeInfo"}').outcome is Outcome.ALLOWED
    assert guard.validate_body(b'{"command":"getTips"}').outcome is Outcome.REFUSED


@pytest.mark.scenario
@of_each_release
async def test_a_state_directory_opens_whole(release: Path) -> None:
    knew = json.loads((release / "alone.json").read_text("utf-8"))
    with MailServer() as mails:
        async with life.alone(mails.port) as gateway:
            unpack(release / "alone.tar.xz", gateway.state)
            secrets = {name: (gateway.state / name).read_bytes() for name in ("token", "portal.key")}
            await gateway.start()
            assert lost(knew, await life.remembered(gateway)) == []
            assert {name: (gateway.state / name).read_bytes() for name in secrets} == secrets
            await mails.mail(life.LATE, "Confirm your node")  # it had waited
            alerts = await gateway.api("GET", "/api/v1/alerts")
            [away] = alerts["channels"]
            assert away["waiting"] + away["dropped"] > 0
            await gateway.restart()
            assert lost(knew, await life.remembered(gateway)) == []
            assert [path.name for path in gateway.state.iterdir() if "damaged" in path.name] == []


@pytest.mark.scenario
@of_each_release
async def test_a_gateway_on_consul_starts_from_its_local_cache_while_consul_is_down(release: Path) -> None:
    knew = json.loads((release / "consul.json").read_text("utf-8"))
    async with life.on_consul(f"127.0.0.1:{free_port()}") as gateway:
        unpack(release / "consul.tar.xz", gateway.state)
        await gateway.start()
        assert lost(knew, await life.shared(gateway)) == []


@pytest.mark.scenario
@of_each_release
async def test_the_records_that_a_release_wrote_into_consul_are_read(release: Path) -> None:
    knew = json.loads((release / "consul.json").read_text("utf-8"))
    consul_binary()
    with ConsulAgent() as agent:
        for key, value in json.loads((release / "keys.json").read_text("utf-8")).items():
            agent.put(f"/v1/kv/{key}", base64.b64decode(value).decode())
        async with life.on_consul(agent.url.removeprefix("http://")) as gateway:
            await gateway.start()

            async def complete() -> bool:
                return not lost(knew, await life.shared(gateway))

            await until(complete, what="all is known")
