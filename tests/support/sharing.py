"""Lets the cases of a test file share a gateway.

Declare the gateway with `per_file`, and each case's nodes and clients with `per_case`. The file needs the mark `ON_FILE_LOOP`,
because its simulated nodes run only while their event loop does."""

from __future__ import annotations

import pytest
import pytest_asyncio

per_file = pytest_asyncio.fixture(scope="module", loop_scope="module")
per_case = pytest_asyncio.fixture(loop_scope="module")

ON_FILE_LOOP = pytest.mark.asyncio(loop_scope="module")
