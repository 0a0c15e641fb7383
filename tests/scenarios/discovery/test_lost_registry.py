"""The registry's file is moved away or replaced by an old one: what serves, serves on until somebody decides."""

from __future__ import annotations

import pytest

from support.gateway import Declared, Gateway, flowing, ids, quick_lab, served_by, unharmed

pytestmark = pytest.mark.scenario


async def add(gateway: Gateway, *nodes: Declared) -> None:
    for node in nodes:
        await gateway.api("POST", "/api/v1/nodes", {"id": node.id, "url": node.url, "kind": "iri"})


async def test_no_request_is_lost_with_the_registry_and_one_command_restores_it() -> None:
    async with quick_lab() as lab:
        await lab.start(3)
        async with Gateway() as gateway:
            await add(gateway, *lab.nodes)
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                await gateway.terminate()
                for file in gateway.state.glob("registry.db*"):
                    file.rename(gateway.home / file.name)
                for _ in range(2):
                    await gateway.start()
                    status = await gateway.until_status(
                        lambda status: status["registry"]["lost"] == ids(lab.nodes), "the loss is reported"
                    )
                    assert status["state"] == "impaired"
                    assert any("`nodegate registry restore`" in fault for fault in status["faults"])
                    await gateway.until_serving(*ids(lab.nodes))
                    await served_by(stream, *ids(lab.nodes))
                    await gateway.terminate()
                await gateway.start()
                events = (await gateway.api("GET", "/api/v1/events?kind=nodes-lost"))["events"]
                assert [event["data"]["nodes"] for event in events] == [ids(lab.nodes)]
                said = await gateway.cli("registry", "restore")
                assert (said.code, said.err) == (0, "written back: iri-1, iri-2, iri-3\n")
                await gateway.until_status(lambda status: status["state"] == "ok", "all is well")
                await flowing(stream)
            unharmed(stream.report())


async def test_nodes_that_an_operator_confirms_as_lost_or_removes_go_at_once_and_stay_gone() -> None:
    async with quick_lab() as lab:
        await lab.start(5)
        declared, *added = lab.nodes
        async with Gateway([declared]) as gateway:
            await add(gateway, *added)
            await gateway.until_serving(*ids(lab.nodes))
            async with gateway.load() as stream:
                await gateway.terminate()
                (gateway.state / "registry.db").unlink()
                await gateway.start()
                await gateway.until_serving(*ids(lab.nodes))
                removed, forgotten, *others = added
                await gateway.api("DELETE", f"/api/v1/nodes/{removed.id}")
                await gateway.api("DELETE", f"/api/v1/nodes/{forgotten.id}?now=true")
                await gateway.until_status(
                    lambda status: status["registry"]["lost"] == ids(others), "two are gone"
                )
                said = await gateway.cli("registry", "confirm")
                assert (said.code, said.err) == (0, f"let go: {', '.join(ids(others))}\n")
                await gateway.until_status(
                    lambda status: (status["state"], status["registry"]["nodes"]) == ("ok", 1), "one is left"
                )
                await gateway.restart()
                assert (await gateway.status())["registry"]["lost"] == []
                assert ids(lab.nodes)[:1] == list(await gateway.nodes())
                await flowing(stream)
            unharmed(stream.report())


async def test_all_nodes_may_be_removed_by_command_and_nothing_holds_them_back() -> None:
    async with quick_lab() as lab:
        await lab.start(4)
        async with Gateway() as gateway:
            await add(gateway, *lab.nodes)
            await gateway.until_serving(*ids(lab.nodes))
            for node in ids(lab.nodes):
                await gateway.api("DELETE", f"/api/v1/nodes/{node}")
            status = await gateway.until_status(
                lambda status: status["registry"]["nodes"] == 0, "all are gone"
            )
            assert (status["state"], status["registry"]["lost"]) == ("ok", [])
            await gateway.restart()
            assert await gateway.nodes() == {}
