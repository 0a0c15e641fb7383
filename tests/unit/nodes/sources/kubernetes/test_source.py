"""What becomes of a Kubernetes API's answers, good and bad, as a real one has given them."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from nodegate.errors import NodegateError, Unavailable
from nodegate.nodes.sources.kubernetes import source as module
from nodegate.nodes.sources.kubernetes.source import KubernetesSource
from nodegate.settings.registry import SourceSettings
from nodegate.store.kubernetes import api as client
from support import free_port
from support.cluster.listings import KUBERNETES, KubernetesApi, kubernetes_api


@pytest.fixture
async def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KubernetesApi]:
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    async with kubernetes_api(tmp_path) as api:
        yield api


def source(**options: str) -> KubernetesSource:
    return KubernetesSource(SourceSettings(url="kubernetes://default", kind="evm", **options))


def names(nodes: Any) -> list[str]:
    return [f"{node['id'].partition('.')[0]} {node.get('intent', 'serve')}" for node in nodes]


async def test_changes_come_with_the_watch_and_whole_events_in_any_pieces(api: KubernetesApi) -> None:
    text = b"".join(json.dumps(event).encode() + b"\n" for event in KUBERNETES["watch"])

    async def watch(stream: web.StreamResponse) -> None:
        for start in range(0, len(text), 700):
            await stream.write(text[start : start + 700])
            await asyncio.sleep(0)
        await asyncio.sleep(3600)

    api.watch = watch
    seen: list[list[str]] = []
    async with aclosing(source(select="app=geth").lists()) as lists:
        async for nodes in lists:
            seen.append(names(nodes))
            if seen[-1] == ["geth-1 serve"]:
                break
    assert seen[0] == ["geth-0 serve", "geth-1 serve"]
    assert ["geth-0 drain", "geth-1 serve"] in seen
    version = KUBERNETES["list"]["metadata"]["resourceVersion"]
    assert api.asked[0] == {"labelSelector": "app=geth", "token": "Bearer first"}
    assert api.asked[1]["resourceVersion"] == version


@pytest.mark.parametrize("end", ["too old a version", "nonsense", "a cut", "silence", "a refusal"])
async def test_everything_is_relisted_however_a_watch_ends(
    api: KubernetesApi, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, end: str
) -> None:
    monkeypatch.setattr(client, "REQUEST_TIMEOUT", 0.3)
    monkeypatch.setattr(module, "WATCH_SECONDS", 0)
    monkeypatch.setattr(module, "MIN_RELIST_INTERVAL", 0.0)

    async def watch(stream: web.StreamResponse) -> None:
        if end == "too old a version":
            await stream.write(json.dumps(KUBERNETES["gone"]).encode() + b"\n")
        elif end == "nonsense":
            await stream.write(b"<html>\n")
        elif end == "silence":
            await asyncio.sleep(3600)

    api.watch = watch
    api.may_watch = end != "a refusal"
    async with aclosing(source().lists()) as lists:
        await anext(lists)
        (tmp_path / "token").write_text("renewed")
        assert names(await anext(lists)) == ["geth-0 serve", "geth-1 serve"]
    assert [("watch" in one, one["token"]) for one in api.asked] == [
        (False, "Bearer first"),
        (True, "Bearer renewed"),
        (False, "Bearer renewed"),
    ]
    assert api.asked[0]["labelSelector"] == "nodegate.kind"


@pytest.mark.parametrize(
    ("refusal", "words"),
    [
        ((403, KUBERNETES["forbidden"]), 'User "system:serviceaccount:default:gateway" cannot list'),
        ((401, KUBERNETES["unauthorized"]), "does not accept the token"),
        ((200, {"kind": "Status"}), "did not return a list of EndpointSlices"),
        ((302, None), "returned 302"),
    ],
)
async def test_a_refusal_is_an_error_with_its_reason_and_no_empty_list(
    api: KubernetesApi, refusal: tuple[int, Any], words: str
) -> None:
    api.refusal = refusal
    with pytest.raises(NodegateError, match=words):
        await anext(source().lists())


async def test_an_unreachable_or_hung_api_is_reported_briefly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "REQUEST_TIMEOUT", 0.1)
    config = {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "k"}}],
        "clusters": [{"name": "k", "cluster": {"server": f"http://127.0.0.1:{free_port()}"}}],
    }
    (tmp_path / "away").write_text(json.dumps(config))
    with pytest.raises(Unavailable, match=r"^http://127\.0\.0\.1:[0-9]+: connection refused$"):
        await anext(source(kubeconfig=str(tmp_path / "away")).lists())
    with socket.create_server(("127.0.0.1", 0)) as deaf:
        config["clusters"][0]["cluster"]["server"] = f"https://127.0.0.1:{deaf.getsockname()[1]}"  # type: ignore[index]
        (tmp_path / "deaf").write_text(json.dumps(config))
        with pytest.raises(Unavailable, match=r"^https://127\.0\.0\.1:[0-9]+: timed out$"):
            await anext(source(kubeconfig=str(tmp_path / "deaf")).lists())


async def test_without_a_way_to_a_cluster_the_sentence_says_what_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(Unavailable, match="not running in a pod, `kubeconfig` is not set, and"):
        await anext(source().lists())


@pytest.mark.parametrize("url", ["kubernetes://Main", "kubernetes://a/b", "kubernetes://a:1"])
def test_an_invalid_namespace_is_refused(url: str) -> None:
    with pytest.raises(ValueError, match="write kubernetes://NAMESPACE"):
        KubernetesSource(SourceSettings(url=url))


def test_events_change_what_is_known_until_one_of_them_says_nothing() -> None:
    def event(kind: str, name: str, version: int = 0) -> bytes:
        return json.dumps({"type": kind, "object": {"metadata": {"name": name}, "version": version}}).encode()

    slices = {name: {"version": 0} for name in "ab"}
    assert module._apply([event("DELETED", "a"), event("DELETED", "x"), event("MODIFIED", "b", 1)], slices)
    assert module._apply([event("ADDED", "c", 2)], slices)
    assert {name: one["version"] for name, one in slices.items()} == {"b": 1, "c": 2}
    assert not module._apply([event("BOOKMARK", "b"), event("DELETED", "b")], slices)
    assert slices.keys() == {"b", "c"}


def test_an_option_that_is_not_a_string_is_named_in_the_error() -> None:
    with pytest.raises(ValueError, match="`context` must be a string"):
        KubernetesSource(SourceSettings(url="kubernetes://default", context=1))


@pytest.mark.parametrize(("change", "orphans"), [("DELETED", 2), ("MODIFIED", 0)])
async def test_pods_are_orphans_only_if_their_service_disappears(
    api: KubernetesApi, change: str, orphans: int
) -> None:
    async def watch(stream: web.StreamResponse) -> None:
        events = ({"type": change, "object": {**one, "endpoints": []}} for one in KUBERNETES["list"]["items"])
        await stream.write(b"".join(json.dumps(event).encode() + b"\n" for event in events))
        await asyncio.sleep(3600)

    api.watch = watch
    pods = source()
    seen: set[object] = set()
    async with aclosing(pods.lists()) as lists:
        while await anext(lists):
            seen |= pods.orphans
    assert len(seen | pods.orphans) == orphans
