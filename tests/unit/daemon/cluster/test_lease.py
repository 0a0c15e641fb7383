"""Leader election with a lease, against an API that responds as the real one does."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from nodegate.daemon.cluster import lease as module
from nodegate.daemon.cluster.lease import Lease
from support import running, until

PATH = "/apis/coordination.k8s.io/v1/namespaces/gw/leases"


class Api:
    """One lease, with versions as etcd gives them."""

    def __init__(self) -> None:
        self.lease: dict[str, Any] | None = None
        self.version = 0
        self.status = 200

    async def answer(self, request: web.Request) -> web.Response:
        if self.status != 200:
            return web.json_response({"message": "leases is forbidden"}, status=self.status)
        if request.method == "GET":
            return web.json_response(self.lease or {}, status=200 if self.lease else 404)
        given = await request.json()
        known = (self.lease or {}).get("metadata", {}).get("resourceVersion")
        if given["metadata"].get("resourceVersion") != known:
            return web.json_response({"message": "the object has been modified"}, status=409)
        self.version += 1
        given["metadata"]["resourceVersion"] = str(self.version)
        self.lease = given
        return web.json_response(given, status=201)


@pytest.fixture
async def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Api]:
    api = Api()
    app = web.Application()
    app.router.add_route("*", PATH, api.answer)
    app.router.add_route("*", f"{PATH}/nodegate", api.answer)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    config = {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "k", "user": "u"}}],
        "clusters": [{"name": "k", "cluster": {"server": f"http://127.0.0.1:{runner.addresses[0][1]}"}}],
        "users": [{"name": "u", "user": {"token": "t"}}],
    }
    (tmp_path / "config").write_text(json.dumps(config))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    monkeypatch.setattr(module, "RENEW_INTERVAL", 0.05)
    monkeypatch.setattr(module, "LEASE_DURATION", 1.0)
    yield api
    await runner.cleanup()


async def test_one_holds_the_lease_until_it_is_gone_for_its_time(api: Api) -> None:
    one = Lease("gw/nodegate", "one")
    two = Lease("gw/nodegate", "two")
    async with running(two.follow()):
        async with running(one.follow()):
            await until(lambda: one.holder and one.holder == two.holder, what="both know who holds it")
            first = one.holder
            before = api.version
            await until(lambda: api.version > before + 3, what="it is renewed")
            assert {one.holder, two.holder} == {first}
        await until(lambda: two.holder == "two", what="the remaining gateway holds the lease")


async def test_without_permission_the_lease_has_no_holder_and_a_fault_says_why(api: Api) -> None:
    api.status = 403
    one = Lease("gw/nodegate", "one")
    async with running(one.follow()):
        await until(lambda: one.fault, what="it says so")
        assert "leases is forbidden" in (one.fault or "")
        assert one.holder == ""
        api.status = 200
        await until(lambda: one.holder == "one", what="it is held")
        assert one.fault is None
