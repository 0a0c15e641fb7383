"""The role's `consul.py`, with the variables of a real fleet file, against real Consul servers on loopback."""

import base64
import io
import json
import time
from contextlib import ExitStack
from dataclasses import replace
from uuid import uuid4

import pytest

from nodegate.host.provision.inputs import read_inputs
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.rotation import Rotation, Step
from nodegate.host.provision.secrets import store_secrets
from nodegate.host.provision.variables import host_variables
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

    def edit(self, change):
        document = json.loads(self.file.read_text())
        change(document)
        self.file.write_text(json.dumps(document))

    def provision(self):
        """An ordinary run. Returns the secrets that it leaves."""
        wanted = self.wanted()
        assert self.state.secrets_conflict(wanted) == ""
        pending = self.state.pending(wanted["consul"])
        assert self.state.JOIN not in pending
        self.write(wanted)
        assert self.state.settle({**wanted["consul"], "pending": pending})
        assert self.state.pending(wanted["consul"]) == []
        return json.loads(self.file.read_text())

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


NEW_KEY = base64.b64encode(bytes(32)).decode()
EDITS = {
    "gossip key": lambda file: file.update(gossip_key=NEW_KEY),
    "management token": lambda file: file["tokens"].pop("management"),
}


@pytest.mark.parametrize("name", ["gateway-a", "agent-b"])
def test_an_edited_token_of_a_host_replaces_the_old_one(server, state, name):
    edits = (
        lambda file: file["tokens"].pop(name),
        lambda file: file["tokens"][name].update(secret=str(uuid4())),
        lambda file: file["tokens"][name].update(accessor=str(uuid4())),
    )
    old = server.first["tokens"][name]
    for edit in edits:
        server.edit(edit)
        secrets = server.provision()
        new = secrets["tokens"][name]
        assert new != old
        assert server.valid(secrets) == secrets["tokens"].keys()
        assert state.request("/acl/token/self", new["secret"])["AccessorID"] == new["accessor"]
        assert state.accepts(old["secret"]) == (old["secret"] == new["secret"])
        old = new


def test_a_gateways_services_move_to_its_edited_token(server):
    service = {"Name": "nodegate", "Port": 1, "Meta": {"name": "a", "started": "1.000"}}
    server.consul.put(
        "/v1/agent/service/register", service, token=server.first["tokens"]["gateway-a"]["secret"]
    )
    server.edit(lambda file: file["tokens"].pop("gateway-a"))
    server.provision()
    until_sync(
        lambda: [each["ServiceMeta"] for each in server.consul.instances("nodegate")] == [{"name": "a"}]
    )


def test_a_servers_deleted_certificate_is_issued_again(server):
    server.edit(lambda file: file["servers"].pop("a"))
    certificate = server.provision()["servers"]["a"]["certificate"]
    assert certificate != server.first["servers"]["a"]["certificate"]
    assert (server.root / "etc/consul.d/tls/cert.pem").read_text() == certificate


def test_a_file_of_several_cas_fits_the_hosts_that_have_it(server, state):
    server.edit(lambda file: file["ca"].update(certificate=file["ca"]["certificate"] * 2))
    assert "another Consul cluster" in state.secrets_conflict(server.wanted())
    server.write(server.wanted())
    server.provision()


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("name", EDITS)
def test_an_edit_that_would_leave_the_old_secret_in_use_is_refused(server, state, name, is_down):
    if is_down:
        server.consul.kill()
    assert state.secrets_conflict(server.wanted()) == ""
    server.edit(EDITS[name])
    assert "--rotate-secrets" in state.secrets_conflict(server.wanted())


def test_the_file_may_follow_secrets_that_were_replaced_in_consul(server, state):
    for method, key in (("POST", NEW_KEY), ("PUT", NEW_KEY), ("DELETE", server.first["gossip_key"])):
        state.request("/operator/keyring", server.consul.acl, method, {"Key": key})
    body = {"Policies": [{"Name": "global-management"}]}
    token = state.request("/acl/token", server.consul.acl, "PUT", body)["SecretID"]
    server.edit(EDITS["gossip key"])
    server.edit(lambda file: file["tokens"]["management"].update(secret=token))
    server.provision()
    assert not state.accepts(server.consul.acl)


def edit_as_release_0_8_did(server, name):
    server.edit(EDITS[name])
    server.write(server.wanted())
    server.consul.acl = server.wanted()["consul"]["server"]["token"]
    server.consul.restart()
    until_sync(lambda: server.state.JOIN not in server.state.pending(server.wanted()["consul"]))


def test_a_management_token_that_an_older_version_left_valid_is_revoked(server):
    edit_as_release_0_8_did(server, "management token")
    assert "management" in server.valid(server.first)
    server.provision()
    assert "management" not in server.valid(server.first)


def test_a_gossip_key_that_an_older_version_did_not_install_stops_only_a_new_host(server, state):
    edit_as_release_0_8_did(server, "gossip key")
    assert "--rotate-secrets" in state.secrets_conflict(server.wanted())
    server.join("b")
    until_sync(lambda: "b" in state.member_states(server.consul.acl))
    server.provision()
    for step in Step:
        server.take(step)
    server.finish()
    secrets = server.provision()
    assert server.valid(server.first) == set()
    assert list(state.keyring(secrets["tokens"]["management"]["secret"])["Keys"]) == [secrets["gossip_key"]]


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
