"""Payments stay with the trusted node while the processes of two releases work together."""

from __future__ import annotations

import asyncio

import pytest

from released.sources import last_release, sources_of
from support import until
from support.dataplane.preference import EXECUTION_CALL, one_pool

pytestmark = pytest.mark.scenario


async def test_no_payment_fails_or_is_sent_twice_during_a_rollback_and_an_upgrade() -> None:
    released = ("env", f"PYTHONPATH={sources_of(last_release())}")
    async with one_pool(EXECUTION_CALL) as (gateway, pool):
        errors: list[str] = []
        is_over = asyncio.Event()

        async def pay(client: str, form: str) -> None:
            while not is_over.is_set():
                errors.append(await pool.error_of(client, form))
                await asyncio.sleep(0.2)

        async def until_paid(count: int) -> None:
            await until(lambda: len(errors) >= count)

        async with asyncio.TaskGroup() as clients:
            for client, form in zip(pool.other_clients, EXECUTION_CALL.forms, strict=False):
                clients.create_task(pay(client, form))
            for prefix in (released, ("env",)):
                gateway.prefix = prefix
                await gateway.restart()
                await until_paid(len(errors) + 20)
            is_over.set()
        assert (set(errors), pool.own.ailment.calls, pool.volunteers_calls) == ({""}, len(errors), 0)
