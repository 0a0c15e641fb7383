"""The role's `consul.py`, with the variables of a real fleet file, against real Consul servers on loopback."""

import base64
import io
import json
import time
from contextlib import ExitStack
from dataclasses import replace
from uuid import uuid4

import pytest

from nodegate.tools.host.provision.inputs import read_inputs
from nodegate.tools.host.provision.reading import read_fleet
from nodegate.tools.host.provision.rotation import Rotation, Step
from nodegate.tools.host.provision.secrets import store_secrets
from nodegate.tools.host.provision.variables import host_variables
from support import until_sync
from support.cluster.consul import ConsulAgent, ConsulError
from support.cluster.consulservers import ConsulServers
from support.hosts.rolefiles import put

FLEET = """\
hosts = [{name = "a", address = "192.0.2.1"}, {name = "b", address = "192.0.2.2", runs = ["consul"]}]
[ssh]
user = "ops"
[gateway]
program = "/usr/bin/nodegate"
[consul]
servers = ["a"]
"""


class Server:
    """The host `a`, whose files are below `root`, and its Consul."""

    def __init__(self, root, state, stack):
        self.root, self.state, self.stack = root, state, stack
        self.file = root / "fleet.secrets.json"
        (root / "fleet.toml").write_text(FLEET)
        self.write(self.wanted())
        self.first = json.loads(self.file.read_text())
        self.consul = self.start("a", acl=self.first["tokens"]["management"]["secret"], durable=True)
        state.request.__globals__["API"] = f"{self.consul.url}/v1"
        assert until_sync(lambda: state.JOIN not in state.pending(self.wanted()["consul"]))
        assert state.settle(self.wanted()["consul"])

    def start(self, name, *, config=(), **options):
        config = {"encrypt": self.first["gossip_key"], **dict(config)}
        agent = ConsulAgent(node=name, config=config, **options)
        self.stack.callback(agent.stop)
        agent.start()
        return agent

    def join(self, name):
        """Start an agent that is no server."""
        address = f"127.0.0.1:{self.consul.ports.serf_lan}"
        config = {"server": False, "bootstrap_expect": 0, "retry_join": [address]}
        return self.start(name, acl=self.consul.acl, durable=True, config=config)

    def wanted(self, step=None):
        source = read_fleet(self.root / "fleet.toml")
        inputs = read_inputs(source, self.root, rotates=step is not None)
        store_secrets(self.file, inputs.secrets)
        if step is not None:
            rotation = Rotation(step, inputs.secrets.ca.certificate)
            inputs = replace(inputs, secrets=inputs.secrets.next, rotation=rotation)
        variables = host_variables(source, inputs, source.fleet.hosts[0])
        return {"consul": variables["nodehost_consul"], "files": variables["nodehost_part_files"]}

    def write(self, wanted):
        texts = self.state.rotation_texts(wanted)
        for file in wanted["files"]:
            if not file.get("keep"):
                put(self.root, file["path"], texts.get(file["path"], file["content"]))

    def take(self, step):
        wanted = self.wanted(step)
        self.write(wanted)
        assert self.state.settle(wanted["consul"])

    def finish(self):
        self.file.write_text(json.dumps(json.loads(self.file.read_text())["next"]))

    def valid(self, secrets):
        """The names of the tokens that Consul accepts."""
        return {name for name, each in secrets["tokens"].items() if self.state.accepts(each["secret"])}

    def refusals(self, step=None, *, restarts=False):
        return list(self.state.consul_refusals(self.wanted(step), restarts=restarts, is_member=True))

    def wait_until_failed(self, name):
        until_sync(lambda: self.state.member_states(self.consul.acl)[name] == self.state.FAILED, every=0.2)


@pytest.fixture
def server(state, tmp_path):
    with ExitStack() as stack:
        yield Server(tmp_path, state, stack)


@pytest.mark.parametrize("is_lost", [False, True])
def test_old_secrets_work_until_the_last_step_and_no_step_undoes_a_later_one(server, state, is_lost):
    everybody = {"management", "agent-a", "agent-b", "gateway-a"}
    own = server.consul.new_token("own", 'node_prefix "" { policy = "read" }')
    ca_file = server.root / "etc/consul.d/tls/ca.pem"
    if is_lost:
        server.file.unlink()
    for step in (Step.TRUST, Step.USE, Step.TRUST, Step.USE):
        server.take(step)
        new = json.loads(server.file.read_text())["next"]
        assert server.valid(server.first) == server.valid(new) == everybody
        assert ca_file.read_text() == server.first["ca"]["certificate"] + new["ca"]["certificate"]
    for step in (Step.REVOKE, *Step):
        server.take(step)
        assert (server.valid(server.first), server.valid(new)) == (set(), everybody)
        assert ca_file.read_text() == new["ca"]["certificate"]
        assert state.keyring(new["tokens"]["management"]["secret"])["Keys"] == {new["gossip_key"]: 1}
    server.finish()
    assert (state.secrets_conflict(server.wanted()), state.pending(server.wanted()["consul"])) == ("", [])
    assert state.accepts(own)


EDITS = {
    "gossip key": lambda file: file.update(gossip_key=base64.b64encode(bytes(32)).decode()),
    "management token": lambda file: file["tokens"].pop("management"),
    "own token": lambda file: file["tokens"].pop("gateway-a"),
    "another host's token": lambda file: file["tokens"].pop("agent-b"),
    "secret of another host's token": lambda file: file["tokens"]["agent-b"].update(secret=str(uuid4())),
    "certificate": lambda file: file["servers"].pop("a"),
}


def test_each_edit_of_the_file_is_refused(server, state):
    assert state.secrets_conflict(server.wanted()) == ""
    for name, edit in EDITS.items():
        document = json.loads(json.dumps(server.first))
        edit(document)
        server.file.write_text(json.dumps(document))
        assert "--rotate-secrets" in state.secrets_conflict(server.wanted()), name


@pytest.mark.parametrize("name", ["gossip key", "management token"])
def test_an_edit_that_an_older_version_has_written_to_the_hosts_is_found(server, state, name):
    document = json.loads(server.file.read_text())
    EDITS[name](document)
    server.file.write_text(json.dumps(document))
    server.write(server.wanted())
    server.consul.acl = server.wanted()["consul"]["server"]["token"]
    server.consul.restart()
    assert "would stay valid" in state.secrets_conflict(server.wanted())
    until_sync(lambda: state.has_joined(server.wanted()["consul"]))
    for step in Step:
        server.take(step)
    server.finish()
    assert (server.valid(server.first), state.secrets_conflict(server.wanted())) == (set(), "")


def test_the_gossip_key_waits_for_a_member_that_is_down(server, state):
    server.join("b").kill()
    server.wait_until_failed("b")
    with pytest.raises(ValueError, match="while Consul is down on b"):
        server.take(Step.TRUST)
    assert list(state.keyring(server.consul.acl)["Keys"]) == [server.first["gossip_key"]]
    assert state.removed_members(server.wanted()["consul"]) == []


def test_a_removed_host_gets_no_new_key_and_is_forgotten_once_it_is_off(server, state):
    removed = server.join("x")
    cluster = server.wanted()["consul"]
    assert state.removed_members(cluster) == []
    (refusal,) = server.refusals(Step.TRUST)
    assert refusal.startswith("x is not in the fleet file")
    removed.kill()
    server.wait_until_failed("x")
    assert state.removed_members(cluster) == ["x"]
    assert state.settle({**cluster, "forget": ["x"]})
    until_sync(lambda: [each["Node"] for each in server.consul.get("/v1/catalog/nodes")] == ["a"])
    assert server.refusals(Step.TRUST) == []


def test_the_gateways_services_reach_the_catalogue_with_the_new_token(server):
    old = server.first["tokens"]["gateway-a"]["secret"]
    services = {
        "nodegate": {"name": "a", "started": "1.000"},
        "nodegate-evm": {"nodegate-digest": "1"},
        "nodegate-drained": {"nodegate-digest": "2"},
        "nodegate-foreign": {"started": "3"},
    }
    for name, meta in services.items():
        server.consul.put("/v1/agent/service/register", {"Name": name, "Port": 1, "Meta": meta}, token=old)
    server.consul.put("/v1/agent/service/maintenance/nodegate-drained?enable=true")
    server.take(Step.TRUST)
    server.take(Step.USE)
    expected = {**services, "nodegate": {"name": "a"}, "nodegate-evm": {"nodegate-digest": ""}}
    until_sync(
        lambda: {name: server.consul.instances(name)[0]["ServiceMeta"] for name in services} == expected
    )
    assert "_service_maintenance:nodegate-drained" in server.consul.checks()
    server.take(Step.REVOKE)
    with pytest.raises(ConsulError, match="403"):
        server.consul.instances("nodegate")
    server.consul.acl = server.wanted(Step.REVOKE)["consul"]["server"]["token"]
    server.consul.deregister("nodegate-evm")
    until_sync(lambda: not server.consul.instances("nodegate-evm"))


def test_three_of_five_servers_can_restart_once_the_others_are_forgotten(state):
    token = str(uuid4())
    servers = ConsulServers(5, acl=token)
    for agent in servers.agents:
        agent.config["autopilot"] = {"min_quorum": 5}
    first, *_ = staying = servers.agents[:3]
    removed = sorted(agent.node for agent in servers.agents[3:])
    server = {"name": first.node, "token": token}
    cluster = {"members": [agent.node for agent in staying], "rotation": "", "server": server}
    state.request.__globals__["API"] = f"{first.url}/v1"
    with servers:
        until_sync(lambda: sum(each["Voter"] for each in state.servers(token)) == 5, every=0.2)
        for agent in servers.agents[3:]:
            agent.kill()
        until_sync(lambda: state.removed_members(cluster) == removed, every=0.2)
        servers.leader()
        until_sync(lambda: not list(state.restart_refusals(cluster)), every=0.2)
        until_sync(lambda: state.forget(cluster, removed), every=0.2)
        until_sync(lambda: len(first.get("/v1/status/peers")) == 3, every=0.2)


@pytest.mark.parametrize(
    ("healthy", "down", "removed", "is_concurrent", "refusal"),
    [
        ("abc", "", "", False, ""),
        ("ab", "c", "", False, "would lose its majority"),
        ("ab", "x", "x", False, "would lose its majority"),
        ("abc", "xy", "xy", False, ""),
        ("abcxy", "", "", False, "A server that you remove must be off"),
        ("abc", "", "", True, "must restart in turn"),
    ],
)
def test_a_server_restarts_only_if_the_others_keep_the_majority(
    state, healthy, down, removed, is_concurrent, refusal
):
    report = [{"Name": name, "Voter": True, "Healthy": name in healthy} for name in healthy + down]
    state.request.__globals__.update(servers=lambda _: report, removed_members=lambda _: list(removed))
    cluster = {
        "members": list("abc"),
        "rotation": "",
        "server": {"token": ""},
        "is_concurrent": is_concurrent,
    }
    found = "".join(state.restart_refusals(cluster))
    assert refusal in found
    assert bool(found) == bool(refusal)


def test_a_consul_that_keeps_exiting_is_reported_with_its_log_but_without_secrets(state, monkeypatch):
    token, key = str(uuid4()), base64.b64encode(bytes(32)).decode()
    restarts = iter(range(5, 100))

    def output(program, *_):
        if program == "systemctl":
            return f"ActiveState=activating\nNRestarts={next(restarts)}\n"
        return "".join(f"  2027-01-01T00:00:0{second}Z bad {token}\n==> no {key}\n" for second in range(9))

    role = state.request.__globals__
    role.update(output=output, settle=lambda _: False, HEALTH_INTERVAL=0)
    monkeypatch.setattr("sys.stdin", io.StringIO('{"unit": "consul.service"}'))
    begun = time.monotonic()
    with pytest.raises(SystemExit) as raised:
        role["main"]()
    assert str(raised.value) == "consul.service does not stay up:\nbad ***\n==> no ***"
    assert time.monotonic() - begun < state.AGENT_WAIT
