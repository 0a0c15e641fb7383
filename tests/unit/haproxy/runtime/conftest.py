from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from support.dataplane.haproxy_double import HaproxyDouble, haproxy_double


@pytest.fixture
async def haproxy() -> AsyncIterator[HaproxyDouble]:
    async with haproxy_double() as double:
        yield double
