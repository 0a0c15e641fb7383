"""`nodegate neighbours` against a lab's IRI node and a simulated HORNET."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from nodegate.lab.hornet.peers_api import HornetNode, address_of
from nodegate.lab.lab import Lab, LabOptions
from nodegate.model import Seconds
from support import free_port
from support.daemon.daemon_double import Command, Done

Ask = Callable[..., Awaitable[Done]]
NEW = "tcp://new.example.net:15600"


def iter_files(folder: Path) -> list[Path]:
    return list(folder.iterdir())


def lab(**options: Any) -> Lab:
    return Lab(LabOptions(interval=Seconds(0.15), **{"trust_loopback": True, **options}))


@pytest.fixture
def neighbours(command: Command) -> Ask:
    """`nodegate neighbours ARGUMENTS…` beside the running lab."""

    async def call(*arguments: str) -> Done:
        return await asyncio.to_thread(command, "neighbours", *arguments)

    return call


async def test_list_shows_each_neighbours_counters(neighbours: Ask) -> None:
    async with lab() as running:
        (node,) = await running.start(1)
        shown = await neighbours("list", "--node", node.url)
        document = json.loads((await neighbours("list", "--node", node.url, "--json")).out)
    assert shown.code == 0
    assert shown.out.splitlines()[0].split()[:4] == ["NEIGHBOUR", "CONNECTED", "ALL", "NEW"]
    assert "tcp://192.0.2.1:15600" in shown.out
    assert document["node"] == node.url
    assert document["neighbours"][0]["counters"]["new"] > 0


async def test_add_and_remove_change_node_and_file_together(neighbours: Ask, tmp_path: Path) -> None:
    file = tmp_path / "iri"
    file.write_text("# mine\nIRI_NEIGHBORS=\n")
    async with lab() as running:
        (node,) = await running.start(1)
        added = await neighbours("add", NEW, "--node", node.url, "--file", str(file), "--json")
        text = file.read_text()
        again = await neighbours("add", NEW, "--node", node.url, "--file", str(file))
        removed = await neighbours("remove", NEW, "--node", node.url, "--file", str(file))
    document = json.loads(added.out)
    assert (document["added"], document["file_changed"]) == (1, True)
    backups = sorted(str(path) for path in iter_files(tmp_path) if path != file)
    assert document["backup"] in backups
    assert text == f"# mine\nIRI_NEIGHBORS={NEW}\n"
    assert "added 0 of 1; the others were there" in again.err
    assert "needs no change" in again.err
    assert "removed 1" in removed.err
    assert file.read_text() == "# mine\nIRI_NEIGHBORS=\n"


async def test_a_file_with_faults_stops_all_before_the_node_is_changed(
    neighbours: Ask, tmp_path: Path
) -> None:
    file = tmp_path / "iri"
    file.write_text("IRI_NEIGHBORS=a\nIRI_NEIGHBORS=b\n")
    async with lab() as running:
        (node,) = await running.start(1)
        done = await neighbours("add", NEW, "--node", node.url, "--file", str(file))
        assert node.requests["addNeighbors"] == 0
    assert done.code == 3
    assert f"{file}:2" in done.err


async def test_only_the_file_can_be_changed_while_the_node_is_stopped(
    neighbours: Ask, tmp_path: Path
) -> None:
    file = tmp_path / "peering.json"
    file.write_text('{"peers": []}\n')
    done = await neighbours(
        "add", address_of(5), "--kind", "hornet", "--alias", "five", "--file", str(file), "--only-file"
    )
    assert done.code == 0
    assert json.loads(file.read_text())["peers"] == [{"alias": "five", "multiAddress": address_of(5)}]


async def test_refusals_and_absence_have_their_exit_codes(neighbours: Ask) -> None:
    async with lab(trust_loopback=False) as running:
        (node,) = await running.start(1)
        refused = await neighbours("list", "--node", node.url)
        watched = await neighbours("watch", "--node", node.url)
    absent = await neighbours("list", "--node", f"127.0.0.1:{free_port()}")
    assert (refused.code, watched.code, absent.code) == (5, 5, 4)
    assert "REMOTE_TRUSTED_API_HOSTS" in refused.err


@pytest.mark.parametrize(
    "arguments",
    [
        ("list", "--node", "ftp://x"), ("add", "nonsense"), ("add", NEW, "--only-file"),
        ("watch", "--grace", "soon"), ("watch", "--serve", "9100"), ("watch", "--file", "x"),
        ("list", "--kind", "bee"),
    ],
)  # fmt: skip
async def test_a_wrong_command_line_is_3(neighbours: Ask, arguments: tuple[str, ...]) -> None:
    assert (await neighbours(*arguments)).code == 3


@pytest.mark.parametrize(("kind", "place"), [("evm", "admin.addPeer"), ("rebased", "fullnode.yaml")])
async def test_a_kind_without_neighbours_in_its_api_says_where_they_are(
    neighbours: Ask, kind: str, place: str
) -> None:
    done = await neighbours("list", "--kind", kind)
    assert (done.code, place in done.err) == (3, True), done


async def test_a_token_comes_from_a_file_or_the_environment(
    neighbours: Ask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    token = tmp_path / "jwt"
    token.write_text("the.token\n")
    async with HornetNode(2, jwt="the.token") as node:
        hornet = ("list", "--node", node.url, "--kind", "hornet")
        assert (await neighbours(*hornet)).code == 5
        by_file = await neighbours(*hornet, "--jwt-file", str(token))
        monkeypatch.setenv("NODEGATE_JWT", "the.token")
        by_variable = await neighbours(*hornet)
    assert by_file.code == by_variable.code == 0
    assert "peer-2" in by_file.out
    assert "the.token" not in by_file.out + by_file.err
    token.write_text("")
    assert (await neighbours("list", "--jwt-file", str(token))).code == 3


async def test_watch_exits_with_1_for_a_dead_neighbour_and_removes_it_on_request(neighbours: Ask) -> None:
    async with lab() as running:
        (node,) = await running.start(1)
        await running.fault(node.id, "silent", neighbours=1)
        watch = ("watch", "--node", node.url, "-i", "0.5", "--grace", "2s", "--for", "5s", "--json")
        left = await neighbours(*watch)
        removed = await neighbours(*watch, "--remove-dead")
    last = json.loads(left.out.splitlines()[-1])
    assert left.code == 1
    assert [one["state"] == "dead" for one in last["neighbours"]] == [False, False, True]
    assert last["neighbours"][0]["per_minute"]["new"] > 0
    assert removed.code == 0
    gone = [uri for line in removed.out.splitlines() for uri in json.loads(line)["removed"]]
    assert gone == ["tcp://192.0.2.3:15600"]


@pytest.mark.parametrize("uris", [["udp://192.0.2.9:14600"], [f"tcp://192.0.2.{n}:1" for n in range(10, 13)]])
async def test_a_neighbour_that_iri_refuses_is_an_error_and_stays_out_of_the_file(neighbours, tmp_path, uris):
    file = tmp_path / "iri"
    file.write_text("IRI_NEIGHBORS=\n")
    async with lab() as running:
        (node,) = await running.start(1)
        done = await neighbours("add", *uris, "--node", node.url, "--file", str(file))
    assert (done.code, file.read_text()) == (5, "IRI_NEIGHBORS=\n")
    assert f"did not add {uris[-1]}: IRI takes at most MAX_NEIGHBORS" in done.err


async def test_an_unresolvable_neighbour_hides_no_other_and_leaves_only_the_file(neighbours, tmp_path):
    gone = "tcp://gone.invalid:15600"
    file = tmp_path / "iri"
    file.write_text("IRI_NEIGHBORS=\n")
    async with lab() as running:
        (node,) = await running.start(1)
        assert (await neighbours("add", gone, "--node", node.url, "--file", str(file))).code == 0
        listed = json.loads((await neighbours("list", "--node", node.url, "--json")).out)["neighbours"]
        removed = await neighbours("remove", gone, "--node", node.url, "--file", str(file))
    assert [(one["name"], one["connected"]) for one in listed[2:]] == [
        ("192.0.2.3:15600", True),
        ("gone.invalid", False),
    ]
    assert (removed.code, file.read_text()) == (5, "IRI_NEIGHBORS=\n")
    assert "it stays until the node restarts" in removed.err


async def test_a_watch_that_never_saw_the_neighbours_fails(neighbours):
    done = await neighbours(
        "watch", "--node", f"http://127.0.0.1:{free_port()}", "-i", "0.1", "--for", "0.2s"
    )
    assert done.code == 4


async def test_a_peer_that_has_only_connected_to_hornet_is_added(neighbours):
    async with HornetNode(0, generation=2) as node:
        node.accept(address_of(7))
        assert "unknown" in (await neighbours("list", "--kind", "hornet", "--node", node.url)).out
        done = await neighbours("add", address_of(7), "--alias", "a", "--kind", "hornet", "--node", node.url)
        assert (done.code, [(peer.relation, peer.alias) for peer in node.peers]) == (0, [("known", "a")])


@pytest.mark.parametrize("key", ["multiAddress", "multiaddress"], ids=["by hand", "by HORNET"])
async def test_a_moved_peer_is_updated_in_the_node_and_in_its_file(neighbours, tmp_path, key):
    moved = address_of(1).replace("/15600/", "/15700/")
    file = tmp_path / "peering.json"
    text = json.dumps({"peers": [{"alias": str(n), key: address_of(n)} for n in (1, 2)]}, indent=2)
    file.write_text(text)
    async with HornetNode(1) as node:
        done = await neighbours("add", moved, "--kind", "hornet", "--node", node.url, "--file", str(file))
        assert [peer.address for peer in node.peers] == [moved]
    assert "peer-1 has moved from /ip4/192.0.2.1/tcp/15600" in done.err
    assert file.read_text() == text.replace(address_of(1), moved)


async def test_adding_a_peer_with_both_address_families_again_changes_nothing(neighbours, tmp_path):
    both = [address_of(9), address_of(9).replace("/ip4/192.0.2.9/", "/ip6/2001:db8::9/")]
    file = tmp_path / "peering.json"
    file.write_text("{}")
    async with HornetNode(1) as node:
        options = ("--kind", "hornet", "--node", node.url, "--file", str(file), "--json")
        await neighbours("add", *both, *options)
        text = file.read_text()
        for given in (both, both[:1], both[1:]):
            assert json.loads((await neighbours("add", *given, *options)).out)["added"] == 0
            assert file.read_text() == text


async def test_a_guest_is_named_as_one_when_listed_and_when_removed(neighbours):
    async with HornetNode(1) as node:
        node.accept(address_of(7))
        hornet = ("--kind", "hornet", "--node", node.url)
        assert (await neighbours("list", *hornet)).err.count("it connected by itself") == 1
        assert "can connect again" in (await neighbours("remove", address_of(7), *hornet)).err
        assert "can connect again" not in (await neighbours("remove", address_of(1), *hornet)).err


async def test_a_mistyped_name_is_reported_when_added_and_when_removed_as_listed(neighbours):
    async with lab() as running:
        (node,) = await running.start(1)
        added = await neighbours("add", "tcp://gone.invalid:15600", "--node", node.url)
        removed = await neighbours("remove", "tcp://gone.invalid", "--node", node.url)
    assert (added.code, removed.code) == (0, 3)
    assert "does not resolve" in added.err
    assert "stays until IRI restarts" in " ".join(removed.err.split())
