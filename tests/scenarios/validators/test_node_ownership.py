"""A beacon node with a password serves validators, unless the operator states that it is somebody else's."""

from __future__ import annotations

import pytest
from aiohttp import ClientSession

from nodegate.chains.beacon.registrations.formats import FEE_RECIPIENTS
from nodegate.lab.beacon.validators import PROPOSERS
from support import until
from support.clients.validator_registrations import ALICE, fee_recipient
from support.gateway import Gateway, quick_lab

pytestmark = pytest.mark.scenario

BLOCK = "/eth/v3/validator/blocks/20000000?randao_reveal=0xc0"


async def test_a_backup_with_a_password_builds_blocks_until_it_is_declared_a_provider() -> None:
    async with ClientSession() as session, quick_lab() as lab:
        local, remote = await lab.start(2, "beacon")
        async with Gateway([local], trusted=True) as gateway:

            async def is_excluded() -> bool:
                shown = (await gateway.api("GET", "/api/v1/nodes/remote"))["validator_registrations"]
                return bool(shown and shown["state"] == "excluded")

            async def block_pays(expected: str | None) -> bool:
                async with session.get(gateway.url + BLOCK) as response:
                    if response.status != 200:
                        return expected is None
                    block = (await response.json())["data"]["block"]
                return bool(block["body"]["execution_payload"]["fee_recipient"] == expected)

            await gateway.until_serving(local.id)
            url = remote.url.replace("//", "//staker:not-a-real-password@")
            await gateway.api(
                "POST", "/api/v1/nodes", {"id": "remote", "url": url, "kind": "beacon", "tier": 2}
            )
            await gateway.until_node("remote", lambda row: row["standby"], "is on standby")
            recipients = [fee_recipient(index, ALICE) for index in range(PROPOSERS)]
            async with session.post(gateway.url + FEE_RECIPIENTS.path, json=recipients) as response:
                assert response.status == 200
            await until(is_excluded, what="the backup gets no registrations")
            assert "unknown (not stated)" in (await gateway.cli("nodes", "show", "remote")).out

            await lab.fault(local.id, "refuse")
            await gateway.until_node(local.id, lambda row: row["status"] == "down", "is down")
            await until(lambda: block_pays(ALICE), what="the backup builds a block", every=0.2)

            changed = await gateway.cli("nodes", "set", "remote", "--ownership", "provider")
            assert changed.code == 0, changed.err
            await until(is_excluded, what="the provider gets no registrations")
            await until(lambda: block_pays(None), what="the provider builds no block", every=0.2)
