"""Who owns a registered node, when its probation ends, and what a suspension means for its owner."""

from __future__ import annotations

import tarfile
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from nodegate.model import Intent, Node, Seconds
from nodegate.model.suspensions import Lie
from nodegate.model.trust import is_on_probation, owner_of
from nodegate.store.sqlite import SqliteKeys
from nodegate.trust.suspensions import Suspensions
from nodegate.web.portal import queries
from nodegate.web.portal.records import Registration, State, owner_address
from support.daemon.portal_double import Browser, Rig, link_in


async def apply(rig: Rig, browser: Browser, host: str, email: str) -> str:
    """The confirmation link for the lab's node under another name."""
    await rig.post()
    rig.names[host] = ("127.0.0.1",)
    await browser.register(rig.node.url.replace("127.0.0.1", host), email)
    [mail] = await rig.post()
    assert mail["To"] == email
    return link_in(mail)


async def join(rig: Rig, browser: Browser, host: str, email: str) -> Registration:
    await browser.press(await apply(rig, browser, host, email))
    return next(each for each in await rig.service.store.transact(queries.listed) if host in each.url)


def nodes(rig: Rig) -> tuple[Node, ...]:
    return rig.registry.inventory().nodes


@pytest.fixture
async def suspensions(rig: Rig) -> AsyncIterator[Suspensions]:
    keys = SqliteKeys(rig.directory / "suspensions.db", rig.clock)
    rig.context.suspensions = suspensions = Suspensions(rig.context, keys)
    yield suspensions
    await keys.close()


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ("ann@example.org", "Ann+1@Example.org", True),
        ("ann@gmail.com", "a.n.n+x@googlemail.com", True),
        ("ann@example.org", "a.nn@example.org", False),
        ("+1@example.org", "+2@example.org", False),
    ],
)
def test_spellings_of_one_address_have_one_owner(first: str, second: str, is_same: bool) -> None:
    assert (owner_address(first) == owner_address(second)) is is_same


@pytest.mark.parametrize("rig", [{"nodes_per_owner": 2}], indirect=True)
async def test_a_tagged_address_shares_vote_limit_and_ban_but_no_access(rig: Rig, browser: Browser) -> None:
    third = await apply(rig, browser, "c.example", "ann+2@example.org")
    first = await join(rig, browser, "a.example", "ann@example.org")
    await join(rig, browser, "b.example", "Ann+1@example.org")
    [owner] = set(map(owner_of, nodes(rig)))
    assert owner.startswith("owner-")
    assert "ann" not in owner
    assert "b.example" in browser.text
    assert "a.example" not in browser.text
    assert (await browser.send(f"/mine/{first.id}/pause")).status_code == 404
    await browser.press(third)
    assert "limit of nodes" in browser.text
    await rig.service.operator.ban("ann+9@example.org", "")
    assert [node.intent for node in nodes(rig)] == [Intent.REMOVE] * 2


async def test_a_node_of_an_earlier_release_gets_its_labels_and_an_operator_has_the_last_word(
    tmp_path: Path,
) -> None:
    with tarfile.open(Path(__file__).parents[3] / "released/0.5.0/alone.tar.xz") as archive:
        for member in archive:
            if "portal." in member.name and (content := archive.extractfile(member)):
                (tmp_path / Path(member.name).name).touch(0o600)
                (tmp_path / Path(member.name).name).write_bytes(content.read())
    rig = Rig(tmp_path)
    rig.open()
    store = rig.service.store
    old, *_ = await store.transact(lambda db: queries.listed(db, [State.ACTIVE]))
    await rig.registry.put(
        Node(id=old.node_id or "", url=old.url, kind=old.kind, address=old.address, labels={"region": "eu"})
    )
    await rig.service.watch.check_all()
    assert nodes(rig)[0].labels.keys() == {"region", "volunteer"}

    proven = Seconds(rig.context.settings.portal.probation)
    await store.transact(lambda db: queries.change(db, old.id, [State.ACTIVE], proven=proven))
    await rig.service.watch.check_all()
    assert not is_on_probation(nodes(rig)[0])

    await rig.registry.put(replace(nodes(rig)[0], labels={"volunteer": "club"}))
    await rig.service.watch.check_all()
    assert nodes(rig)[0].labels == {"volunteer": "club"}
    await store.close()


async def test_only_the_latest_suspensions_are_stored(
    suspensions: Suspensions, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("nodegate.trust.suspensions.MAX_SUSPENSIONS", 2)
    for owner in "abc":
        suspensions.report(
            Lie(
                owner=owner,
                node="n",
                witnesses=(),
                request="",
                difference="",
                response="",
                witness_response="",
            )
        )
        await suspensions.apply()
    assert [await suspensions.has(owner) for owner in "abc"] == [False, True, True]


async def test_a_suspended_owner_sees_why_and_needs_the_operator_to_return(
    rig: Rig, browser: Browser, suspensions: Suspensions
) -> None:
    await join(rig, browser, "a.example", "ann@example.org")
    await join(rig, browser, "e.example", "eve@example.org")
    paused = await join(rig, browser, "f.example", "eve@example.org")
    await browser.send(f"/mine/{paused.id}/pause")
    await rig.post()
    liar = nodes(rig)[1]
    texts = {
        "request": "getTrytes",
        "difference": "A instead of B",
        "response": "<b>A",
        "witness_response": "<i>B",
    }
    suspensions.report(Lie(owner=owner_of(liar), node=liar.id, witnesses=("10.0.0.1-80",), **texts))
    await suspensions.apply()
    rig.suspensions = suspensions.by_owner
    for _ in range(2):
        await rig.service.watch.check_all()
    [mail] = await rig.post()
    assert "A instead of B" in mail.get_content()
    page = (await browser.get("/mine")).text
    assert "&lt;b&gt;A" in page
    assert "&lt;i&gt;B" in page
    assert "10.0.0.1" not in page

    await browser.send(f"/mine/{paused.id}/resume")
    further = await join(rig, browser, "g.example", "eve+new@example.org")
    assert "suspended" in further.reason
    assert [node.intent for node in nodes(rig)] == [Intent.SERVE, Intent.DRAIN, Intent.DRAIN]

    assert (await rig.service.operator.approve(further.id)).state == "active"
    assert not await suspensions.has(owner_of(liar))
