"""Changes of neighbours: their effect on the node, their undo, the audit log, and whom they are refused for."""

import json
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nodegate.errors import BadDocument, Refused, Unavailable
from nodegate.lab.hornet.peers_api import HornetNode, address_of
from nodegate.lab.lab import Lab, LabOptions
from nodegate.model import Node, Ownership, Secret, Source
from nodegate.nodes.neighbours.values import NodeKind, survives_restart
from nodegate.web.dashboard import neighbour_actions
from support import free_port
from support.daemon.daemon_double import DaemonDouble

NEW = "tcp://192.0.2.77:15600"
TOKEN = "header.claims.signature"


def gateway_with(url, kind="iri", **fields):
    """A context with the node `a`, and the list to which its audit log is written."""
    daemon = DaemonDouble()
    daemon.add(Node(id="a", url=url, kind=kind, **fields))
    context = daemon.context()
    events = []
    context.alerting.emit = events.append
    return context, events


def named(index):
    """The address of a lab's peer, with a host name."""
    return address_of(index).replace(f"/ip4/192.0.2.{index}", "/dns/partner.example")


async def listed(context):
    client = await neighbour_actions.client_of(context, context.snapshot().nodes[0])
    return {each.uri: each for each in await client.neighbours()}


@asynccontextmanager
async def iri(*, trusting=True):
    async with Lab(LabOptions(trust_loopback=trusting)) as lab:
        (node,) = await lab.start(1)
        yield node.url


@pytest.fixture
def jwt_file(tmp_path):
    (tmp_path / "api.jwt").write_text(f"{TOKEN}\r\n")
    return {"jwt_file": str(tmp_path / "api.jwt")}


async def test_a_change_of_iri_and_its_undo_are_audited_as_temporary():
    async with iri() as url:
        context, events = gateway_with(url)
        done = await neighbour_actions.add(context, "a", f" {NEW} ")
        assert done.text == f"{NEW} was added to the neighbours of a, until the node restarts"
        assert NEW in await listed(context)
        assert (await neighbour_actions.add(context, "a", NEW)).undo is None
        await done.undo(context)
        assert NEW not in await listed(context)
    assert [(each.kind, each.subject) for each in events] == [
        ("neighbour-added", "node/a"),
        ("neighbour-removed", "node/a"),
    ]


@pytest.mark.parametrize("generation", [1, 2])
async def test_a_removed_peer_of_hornet_returns_with_its_name(generation, jwt_file):
    async with HornetNode(generation=generation, jwt=TOKEN) as node:
        context, _ = gateway_with(node.url, "hornet", options=jwt_file)
        await neighbour_actions.add(context, "a", named(9), "nine")
        peer_id = node.peers[-1].id
        done = await neighbour_actions.remove(context, "a", peer_id)
        assert done.text == f"{peer_id} was removed from the neighbours of a"
        assert peer_id not in await listed(context)
        await done.undo(context)
        assert (node.peers[-1].address, node.peers[-1].alias) == (named(9), "nine")


async def test_undo_never_stores_the_address_of_a_peers_connection():
    async with HornetNode(0) as node:
        context, _ = gateway_with(node.url, "hornet")
        node.accept(address_of(9))
        await neighbour_actions.add(context, "a", named(9))
        assert node.peers[0].stored == named(9)
        done = await neighbour_actions.remove(context, "a", node.peers[0].id)
    assert done.undo is None
    assert done.text.endswith(f"The node listed it as {address_of(9)}")


async def test_a_removed_guest_can_connect_again():
    async with HornetNode(0) as node:
        context, events = gateway_with(node.url, "hornet")
        node.accept(address_of(9))
        done = await neighbour_actions.remove(context, "a", node.peers[0].id)
    assert done.undo is None
    assert done.text == events[0].text
    assert done.text.endswith("but can connect again")


async def test_a_moved_peer_gets_its_new_address_and_keeps_its_name():
    async with HornetNode(1) as node:
        context, _ = gateway_with(node.url, "hornet")
        done = await neighbour_actions.add(context, "a", named(1))
        assert [(peer.address, peer.alias) for peer in node.peers] == [(named(1), "peer-1")]
        assert done.text.endswith("in place of /ip4/192.0.2.1/tcp/15600")
        assert done.undo is None
        assert "already" in (await neighbour_actions.add(context, "a", named(1))).text


async def test_a_name_that_does_not_resolve_is_reported_and_cannot_be_removed():
    async with iri() as url:
        context, _ = gateway_with(url)
        done = await neighbour_actions.add(context, "a", "tcp://gone.invalid:15600")
        assert (done.text.endswith("but its name does not resolve"), done.undo) == (True, None)
        with pytest.raises(Refused, match="stays until the node restarts"):
            await neighbour_actions.remove(context, "a", "tcp://gone.invalid")


async def test_a_refusal_says_what_the_gateway_needs():
    async with iri(trusting=False) as url, HornetNode(jwt=TOKEN) as hornet:
        with pytest.raises(Refused, match="add this gateway's address"):
            await listed(gateway_with(url)[0])
        with pytest.raises(Refused, match="option `jwt_file`"):
            await listed(gateway_with(hornet.url, "hornet")[0])


@pytest.mark.parametrize(
    "fields",
    [
        {"ownership": Ownership.THIRD_PARTY},
        {"ownership": Ownership.PROVIDER},
        {"labels": {"volunteer": "x"}},
        {"source": Source.SERVICE},
        {"source": Source.DISCOVERED},
    ],
)
async def test_the_token_is_sent_only_to_an_own_node_that_the_operator_has_declared(fields, jwt_file):
    async with HornetNode(jwt=TOKEN) as node:
        context, events = gateway_with(node.url, "hornet", options=jwt_file, **fields)
        with pytest.raises(Refused):
            await neighbour_actions.add(context, "a", address_of(9))
        assert (len(node.peers), events) == (3, [])


async def test_an_invalid_address_is_refused_with_an_example():
    async with iri() as url:
        with pytest.raises(BadDocument, match="write tcp://HOST:PORT"):
            await neighbour_actions.add(gateway_with(url)[0], "a", "node.example.net")


async def test_a_change_without_a_response_is_audited_as_unknown():
    context, events = gateway_with(f"http://127.0.0.1:{free_port()}")
    with pytest.raises(Unavailable):
        await neighbour_actions.add(context, "a", NEW)
    assert events[0].text.startswith(f"it is unknown whether {NEW} was added")


async def test_requests_have_the_path_and_headers_of_the_node_and_errors_lack_its_key():
    seen = []

    async def refuse(request):
        seen.append(
            (request.raw_path, request.headers["X-Key"], request.host, json.loads(await request.read()))
        )
        return web.Response(status=401)

    async with RawTestServer(refuse) as server:
        context, _ = gateway_with(
            f"http://node.example:{server.port}/v1/{{key}}?net=main",
            address="127.0.0.1",
            ownership=Ownership.OWN,
            headers={"X-Key": "{key}"},
            key="env:KEY",
            secret=Secret(value="s3cret"),
        )
        with pytest.raises(Refused) as raised:
            await listed(context)
        assert seen == [
            ("/v1/s3cret?net=main", "s3cret", f"node.example:{server.port}", {"command": "getNeighbors"})
        ]
    assert "s3cret" not in str(raised.value)


def test_hornet_stores_changes_also_behind_the_api_of_iri():
    assert survives_restart(NodeKind.IRI, "HORNET")
    assert not survives_restart(NodeKind.IRI, "IRI Testnet")
