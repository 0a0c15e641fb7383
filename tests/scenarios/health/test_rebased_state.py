"""A gateway ejects an IOTA Rebased node whose state is stale, and only notes one whose owner index is partial."""

from __future__ import annotations

import json

import pytest

from nodegate.model import Seconds
from support import until
from support.gateway import Gateway, ids, quick_lab
from support.nodes.iota_wallet import Wallet
from support.nodes.rebased_states import freeze, pay, repair

pytestmark = pytest.mark.scenario


async def test_a_stale_node_is_ejected_and_a_restored_one_is_not_also_across_a_restart() -> None:
    async with quick_lab(interval=Seconds(3600), spread=Seconds(0)) as lab:
        archive, restored, stale = nodes = await lab.start(3, "rebased")

        def extend(checkpoints: int) -> None:
            for _ in range(checkpoints):
                archive.simulated.chain.extend(lab.now())

        freeze(stale.simulated, lab.now())
        pay(archive.simulated, lab.now(), Wallet(bytes(32)))
        extend(60)
        await lab.fault(restored.id, "restored-bare", milestones=40)
        async with Gateway(nodes) as gateway:

            def stored(field: str) -> list[str]:
                record = json.loads((gateway.state / "consensus.json").read_text())["pools"]["main"]
                return [each["node"] for each in record[field]]

            await gateway.until_out(stale.id, "stale state")
            await until(
                lambda: (stored("ejections"), stored("partial_indexes")) == ([stale.id], [restored.id]),
                what="both findings are stored",
            )
            await gateway.until_serving(archive.id, restored.id)
            await gateway.restart()
            await gateway.until_out(stale.id, "stale state")
            repair(stale.simulated)
            await gateway.until_serving(*ids(nodes))
            assert stored("partial_indexes") == [restored.id]
