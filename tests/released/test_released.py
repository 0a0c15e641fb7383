"""What was released stays: every release's promises hold, and every state directory opens whole, in this version.

Beside this file there is a folder for each release. `surface.txt` has one line for each thing that users rely on:
commands and their options, exit codes, settings, policy keys, routes and fields of the admin API, metrics, access log
fields, chart values, Python names. A line may be added at any time and may never go. Whoever renames something keeps the old
name working beside the new one (an option's second name, a setting's `AliasChoices`, a route that is `deprecated`, a metric
that is written twice), and the line stays true. A default may change when the old one was wrong; that is for the reviewer
to decide, not for this test.

`alone.tar.xz` and `consul.tar.xz` are state directories that the release wrote, with a registry of its own and on Consul;
the `.json` files beside them say what it knew when it was started again on them, and `keys.json` what lay in Consul. A
change to a stored format comes with a migration, and these tests show that it works.

Later releases also have the files of `test_community.py`, `test_customers.py`, `test_transient.py`, `test_verdicts.py`,
`test_node_lists.py`, `test_pools.py`, `test_handovers.py`, `test_host.py` and `test_json_types.py`, and their `commit`, from
which `test_upgrade.py` and `scenarios.py` take their code.

At a release, run this in the commit that is released, and commit
what it writes:

    PYTHONPATH=tests .venv/bin/python -m released.renew

Folders of earlier releases are not touched again. One may be removed when nobody can come from that version any more.
"""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest

from nodegate.haproxy.contract.decision import Outcome
from nodegate.model import ClientVotes
from nodegate.relay.guards import Guards
from released import life
from released.records import lost, of_each_release_with, releases_with, unpack
from released.surface import ASKS, surface
from support import free_port, until
from support.cluster.consul import ConsulAgent, consul_binary
from support.daemon.portal_rig import MailServer

RELEASES = releases_with("surface.txt")
of_each_release = of_each_release_with("surface.txt")


def test_there_is_a_release() -> None:
    assert RELEASES


@pytest.fixture(scope="module")
def now() -> set[str]:
    return set(surface())


@of_each_release
def test_no_released_interface_is_gone_or_has_new_requirements(release: Path, now: set[str]) -> None:
    promised = set((release / "surface.txt").read_text("utf-8").splitlines())
    gone = {line for line in promised - now if ASKS not in line}
    assert sorted(gone) == [], f"{release.name} had these"
    new = {line for line in now - promised if ASKS in line and line.partition(ASKS)[0] in promised}
    assert sorted(new) == [], f"what worked with {release.name} fails without these"


def test_plug_ins_still_get_the_votes_of_0_7_0(now: set[str]) -> None:
    """Records up to 0.8.0 list only the documented Python names."""
    assert "python nodegate.model:ClientVotes" in now
    assert ClientVotes.sum_of([ClientVotes(1, 4), ClientVotes(slow=2, clients=5)]) == (3, 9)


@pytest.mark.parametrize(
    "release", RELEASES[2:], ids=lambda path: path.name
)  # the native guard came with 0.3.0
def test_the_relay_reads_the_compiled_policies_of_the_running_release(release: Path, tmp_path: Path) -> None:
    """During an upgrade the relay is replaced before HAProxy gets the new policies."""
    unpack(release / "alone.tar.xz", tmp_path)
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
