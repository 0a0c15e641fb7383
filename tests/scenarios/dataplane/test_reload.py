"""What does need a reload of HAProxy: it says why, nobody notices, and a bad one changes nothing."""

from __future__ import annotations

import pytest

from nodegate.lab.load import Load, LoadOptions
from support import free_port, until
from support.dataplane.dataplane_support import Rig
from support.gateway import (
    Gateway,
    flowing,
    ids,
    poll,
    quick_lab,
    restart_counts,
    served_by,
    unharmed,
)

pytestmark = pytest.mark.scenario


async def test_the_first_node_of_a_new_pool_reloads_haproxy_with_the_reason_and_without_a_failed_request() -> (
    None
):
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes[:1]) as gateway:
            await gateway.until_serving("iri-1")
            master, worker = gateway.haproxy_pids
            async with gateway.load() as stream:
                await flowing(stream)
                node = {"id": "other", "url": lab.nodes[1].url, "kind": "iri", "pool": "second"}
                await gateway.api("POST", "/api/v1/nodes", node)
                await gateway.until_serving("other")
                await flowing(stream, 100)
                second = Load(LoadOptions(url=f"{gateway.url}/second", connections=1, requests=20))
                await second.start()
                answered = await second.wait()
            unharmed(stream.report())
            unharmed(answered)
            assert set(stream.report().by_node) == {"iri-1"}
            assert set(answered.by_node) == {"other"}
            await poll(lambda: worker not in gateway.haproxy_pids, what="the old worker is gone")
            assert gateway.haproxy_pids[0] == master
            (logged,) = [line for line in gateway.log.splitlines() if "reloading HAProxy: " in line]
            assert "the static configuration changed" in logged


async def test_changed_settings_apply_at_a_restart_without_a_failed_request() -> None:
    async with quick_lab() as lab:
        await lab.start(3)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            master, worker = gateway.haproxy_pids
            async with gateway.load() as stream:
                await flowing(stream)
                await gateway.terminate()
                text = gateway.config.read_text()
                gateway.config.write_text(text.replace("[pools.main]", '[pools.main]\nbalance = "first"'))
                await gateway.start()
                await poll(lambda: worker not in gateway.haproxy_pids, what="the old worker is gone")
                await gateway.until_serving(*ids(lab.nodes))

                async def uses_first_node() -> bool:  # on a busy machine, a retry may reach another
                    unharmed(await restart_counts(stream))
                    await flowing(stream)
                    return set(stream.report().by_node) == {"iri-1"}

                await until(uses_first_node, what="the first node gets all requests")
            unharmed(stream.report())
            assert gateway.haproxy_pids[0] == master


async def test_a_pool_is_renamed_without_a_failed_request() -> None:
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                await flowing(stream)
                await gateway.terminate()
                text = gateway.config.read_text().replace('pool = "main"', 'pool = "tangle"')
                gateway.config.write_text(text.replace("[pools.main]", '[pools.tangle]\npaths = [""]'))
                await gateway.start()
                await gateway.until_serving(*ids(lab.nodes))
                await flowing(stream)
            unharmed(stream.report())


async def test_a_listen_address_in_use_is_reported_and_the_old_one_keeps_serving() -> None:
    async with quick_lab() as lab, Rig() as occupant:
        (taken,) = occupant.settings.gateway.listen
        await lab.start(2)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            pids = gateway.haproxy_pids
            async with gateway.load() as stream:
                await gateway.terminate()
                old = gateway.listen
                gateway.listen = taken
                await gateway.start()
                status = await gateway.until_fault(
                    f"{taken} is in use", "the last good configuration stays active"
                )
                assert status["state"] == "impaired"
                await lab.fault("iri-1", "refuse")  # all else goes on
                await gateway.until_out("iri-1")
                unharmed(await restart_counts(stream))
                await flowing(stream)
                assert set(stream.report().by_node) == {"iri-2"}
                await lab.heal("iri-1")
                await gateway.terminate()
                gateway.listen = old
                await gateway.start()
                await gateway.until_status(lambda status: status["state"] == "ok", "all is well again")
            unharmed(stream.report())
            assert gateway.haproxy_pids == pids


async def test_a_second_address_is_added_at_a_restart() -> None:
    async with quick_lab() as lab:
        await lab.start(1)
        async with Gateway(lab.nodes) as gateway:
            await gateway.until_serving("iri-1")
            async with gateway.load() as stream:
                await flowing(stream)
                await gateway.terminate()
                first = gateway.listen
                second = f"127.0.0.1:{free_port()}"
                text = gateway.config.read_text()
                gateway.config.write_text(f"[gateway]\nlisten = ['{first}', '{second}']\n{text}")
                gateway.listen = ""
                await gateway.start()
                await gateway.until_serving("iri-1")
                async with Load(LoadOptions(url=f"http://{second}", connections=1, rate=50.0)) as other:
                    await served_by(other, "iri-1")
                unharmed(other.report())
                await flowing(stream)
            unharmed(stream.report())
