"""A fleet file with `consul.servers`: what each host gets, the secrets, and the order of the hosts."""

import json
import stat
import tomllib

import pytest

from nodegate.errors import BadDocument
from nodegate.host.provision import acl, stages
from nodegate.host.provision.events import HostOutcome, HostReport
from nodegate.host.provision.inputs import read_inputs
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.secrets import store_secrets
from nodegate.host.provision.variables import host_variables
from support.hosts.rolefiles import put, wanted
from support.manual import Page

FLEET = """\
hosts = [
    {name = "a", address = "192.0.2.1", runs = ["gateway", "consul"]},
    {name = "b", address = "192.0.2.2", runs = ["gateway", "consul"]},
    {name = "c", address = "2001:db8::3", runs = ["gateway", "consul"]},
    {name = "n.example", address = "192.0.2.4", runs = ["node", "consul"]},
]
[ssh]
user = "ops"
[node]
kind = "geth"
command = ["/usr/bin/geth"]
[gateway]
program = "/usr/bin/nodegate"
domain = "RPC.example.org"
[consul]
servers = ["a", "b", "c"]
"""


def source_of(folder, text=FLEET):
    (folder / "fleet.toml").write_text(text)
    return read_fleet(folder / "fleet.toml")


def variables_of(folder, text=FLEET):
    source = source_of(folder, text)
    (folder / "work").mkdir(exist_ok=True)
    inputs = read_inputs(source, folder / "work")
    store_secrets(folder / "fleet.secrets.json", inputs.secrets)
    return {host.name: host_variables(source, inputs, host) for host in source.fleet.hosts}


def files_of(variables):
    return {each["path"]: each for each in variables["nodehost_part_files"]}


def secrets_of(folder):
    return json.loads((folder / "fleet.secrets.json").read_text())


def test_secrets_are_made_once_and_privately(tmp_path):
    assert variables_of(tmp_path) == variables_of(tmp_path)
    assert stat.S_IMODE((tmp_path / "fleet.secrets.json").stat().st_mode) == 0o600


def test_a_damaged_file_of_secrets_is_neither_replaced_nor_quoted(tmp_path):
    (tmp_path / "fleet.secrets.json").write_text('{"gossip_key": "s3cret"}')
    with pytest.raises(BadDocument, match="is damaged") as raised:
        variables_of(tmp_path)
    assert "s3cret" not in str(raised.value)
    assert secrets_of(tmp_path) == {"gossip_key": "s3cret"}


@pytest.mark.parametrize(
    ("key", "edit"),
    [
        ("servers.b", lambda file: file["servers"]["b"].update(key=file["servers"]["a"]["key"])),
        ("ca", lambda file: file["ca"].update(key=file["servers"].pop("a")["key"])),
        ("ca.certificate", lambda file: file["ca"].update(certificate="")),
        ("tokens.gateway-a", lambda file: file["tokens"]["gateway-a"].update(secret="no UUID")),
    ],
)
def test_a_value_that_would_stop_a_host_is_named(tmp_path, key, edit):
    variables_of(tmp_path)
    secrets = secrets_of(tmp_path)
    edit(secrets)
    (tmp_path / "fleet.secrets.json").write_text(json.dumps(secrets))
    with pytest.raises(BadDocument, match=f"fleet.secrets.json: {key}: is damaged"):
        variables_of(tmp_path)


def test_the_cas_key_may_be_kept_elsewhere_while_no_server_is_added(tmp_path):
    before = variables_of(tmp_path)
    secrets = secrets_of(tmp_path)
    secrets["ca"]["key"] = ""
    (tmp_path / "fleet.secrets.json").write_text(json.dumps(secrets))
    assert variables_of(tmp_path) == before


def test_a_host_gets_only_its_own_secrets_and_only_in_private_files(tmp_path):
    variables = variables_of(tmp_path)
    secrets = secrets_of(tmp_path)
    tokens = {name: each["secret"] for name, each in secrets["tokens"].items()}
    on_node = json.dumps(variables["n.example"])
    assert {name for name, secret in tokens.items() if secret in on_node} == {
        "agent-n-example",
        "node-n-example",
    }
    assert "PRIVATE KEY" not in on_node
    assert secrets["ca"]["key"].splitlines()[1] not in json.dumps(variables)
    hidden = [*tokens.values(), secrets["gossip_key"], "PRIVATE KEY"]
    for host in variables.values():
        modes = {
            each["mode"]
            for each in files_of(host).values()
            if any(text in each["content"] for text in hidden)
        }
        assert modes == {"0600"}


def test_the_policy_of_a_gateway_is_the_documented_one(tmp_path):
    (documented,) = Page.read("guides/service-discovery.md").section("ACL policy").blocks("hcl")
    assert acl.policies(source_of(tmp_path).fleet)["gateway-a"] == documented


def test_each_gateway_names_itself_and_the_others_and_keeps_the_operators_settings(tmp_path):
    (tmp_path / "own.toml").write_text(
        '# mine\n[gateway]\nlisten = ["[::]:8545"]\n[cluster]\npeers = "*:9999"\n'
    )
    variables = variables_of(tmp_path, FLEET.replace("[gateway]", '[gateway]\nconfig = "own.toml"'))["b"]
    text = files_of(variables)["/etc/nodegate/nodegate.toml"]["content"]
    settings = tomllib.loads(text)
    assert text.startswith("# mine\n")
    assert settings["gateway"]["acme_peers"] == ["192.0.2.1:80", "[2001:db8::3]:80"]
    assert (settings["gateway"]["listen"], settings["gateway"]["tls_listen"]) == (["[::]:8545"], ["[::]:443"])
    assert settings["cluster"] == {"peers": "*:9999", "address": "192.0.2.2", "name": "b"}
    assert variables["nodehost_certificate"]["file"] == "/etc/nodegate/certificate.pem"
    assert variables["nodehost_certificate"]["domain"] == "rpc.example.org"


@pytest.mark.parametrize(
    ("present", "has_token", "name"),
    [
        (None, False, "b"),
        ("unnamed", False, "b"),
        ("unnamed", True, None),
        ("named", True, "b"),
        (None, True, "b"),
    ],
    ids=["new", "joins the cluster", "older member", "named member", "configuration deleted"],
)
def test_only_an_older_member_keeps_its_default_name(state, tmp_path, present, has_token, name):
    path = "/etc/nodegate/nodegate.toml"
    file = files_of(variables_of(tmp_path)["b"])[path]
    if present:
        put(tmp_path, path, file["content"] if present == "named" else "[cluster]\n")
    if has_token:
        put(tmp_path, "/etc/nodegate/consul-token", "token\n")
    text = state.former_texts({"files": [file]}).get(path, file["content"])
    assert tomllib.loads(text)["cluster"].get("name") == name


def test_the_operators_name_for_a_gateway_stays(tmp_path):
    (tmp_path / "own.toml").write_text('[cluster]\nname = "mine"\n')
    variables = variables_of(tmp_path, FLEET.replace("[gateway]", '[gateway]\nconfig = "own.toml"'))["b"]
    settings = tomllib.loads(files_of(variables)["/etc/nodegate/nodegate.toml"]["content"])
    assert settings["cluster"]["name"] == "mine"


def test_a_host_must_have_the_address_that_consul_binds(state, tmp_path):
    (hosts,) = Page.read("tools/cluster.md").section("Hosts behind NAT").blocks("toml")
    text = f'{hosts}[ssh]\nuser = "ops"\n[consul]\nservers = ["gate1"]\n'
    assert variables_of(tmp_path, text)["gate2"]["nodehost_needs"]["addresses"] == ["10.0.0.12"]
    (refusal,) = state.address_refusals({"needs": {"addresses": ["127.0.0.1", "192.0.2.12"]}})
    assert refusal.startswith("192.0.2.12 is on none")
    assert "`own`" in refusal


def test_a_server_is_joined_at_an_ipv6_address_in_brackets(tmp_path):
    join = files_of(variables_of(tmp_path)["n.example"])["/etc/consul.d/join.json"]["content"]
    assert json.loads(join) == {"retry_join": ["192.0.2.1", "192.0.2.2", "[2001:db8::3]:8301"]}


def test_only_the_fleet_reaches_consul_and_only_gateways_reach_a_node(tmp_path):
    variables = variables_of(tmp_path)
    server, node = (
        {each["port"]: each["sources"] for each in variables[name]["nodehost_openings"]}
        for name in ("a", "n.example")
    )
    assert (
        server[8300] == server[8301] == node[8301] == ["192.0.2.1", "192.0.2.2", "192.0.2.4", "2001:db8::3"]
    )
    assert 8300 not in node
    assert node[8545] == ["192.0.2.1", "192.0.2.2", "2001:db8::3"]


def test_replacing_a_server_changes_nothing_that_restarts_the_others_consul(tmp_path):
    before = variables_of(tmp_path)["a"]
    after = variables_of(tmp_path, FLEET.replace('"b"', '"d"').replace("192.0.2.2", "192.0.2.9"))["a"]
    (unit,) = (each for each in after["nodehost_part_units"] if "consul" in each["name"])
    assert [files_of(before)[path] for path in unit["restart_on"]] == [
        files_of(after)[path] for path in unit["restart_on"]
    ]
    assert "gateway-b" not in secrets_of(tmp_path)["tokens"]


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('["a", "b", "c"]', '["a", "b"]', r":16: consul.servers: name 3, 5 or 7"),
        ('["a", "b", "c"]', '["a", "b", "x"]', "'x' is none of the hosts"),
        ('["a", "b", "c"]', '["a", "b", "b"]', "named twice"),
        ("[consul]", '[consul]\njoin = ["192.0.2.9"]', "is for an existing cluster"),
        ('servers = ["a", "b", "c"]', "", "consul.join: is missing"),
        ('["node", "consul"]', '["node"]', "add consul"),
        ('"a", address', '"N-example", address', r":5: hosts\S+name: is the same to Consul as 'N-example'"),
        ('"192.0.2.2"', '"192.0.2.2", own = "192.0.2.1"', r":3: hosts\S+own: is also the address of a"),
        ("RPC.example.org", "https://rpc.example.org", "is not a domain"),
    ],
)
def test_a_mistake_is_reported_before_any_host_is_touched(tmp_path, old, new, message):
    with pytest.raises(BadDocument, match=message):
        source_of(tmp_path, FLEET.replace(old, new))


def preview(**changes):
    """None is an unreachable host."""
    outcomes = {
        name: HostOutcome.UNREACHABLE if each is None else HostOutcome.CHANGED if each else HostOutcome.SAME
        for name, each in changes.items()
    }
    reports = {name: HostReport(name, outcomes[name], pending_steps=changes[name] or ()) for name in changes}
    return {"n.example" if name == "n" else name: report for name, report in reports.items()}


NEW = (stages.JOIN, stages.CERTIFY)
EDIT = ("files",)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"a": NEW, "b": NEW, "c": NEW, "n": (stages.JOIN,)}, ["a b c", "n.example", "a b c"]),
        ({"a": EDIT, "b": EDIT, "c": EDIT, "n": EDIT}, ["a", "b", "c", "n.example"]),
        ({"a": NEW, "b": EDIT, "c": EDIT, "n": ()}, ["b", "c", "a", "a"]),
        ({"a": None, "b": EDIT, "c": (), "n": ()}, ["b"]),
    ],
)
def test_running_servers_change_singly_and_new_ones_together(tmp_path, changes, expected):
    fleet = source_of(tmp_path).fleet
    found = stages.stages(fleet, fleet.hosts, preview(**changes))
    assert [" ".join(host.name for host in stage.hosts) for stage in found] == expected
    assert stages.why_no_cluster(fleet, preview(**changes)) is None


def test_a_new_cluster_is_not_begun_without_all_its_servers(tmp_path):
    fleet = source_of(tmp_path).fleet
    assert "also needs b, c" in stages.why_no_cluster(fleet, preview(a=NEW, b=None))


def test_no_host_changes_while_one_has_other_secrets(tmp_path):
    fleet = source_of(tmp_path).fleet
    reports = preview(a=EDIT, b=EDIT, c=EDIT, n=(stages.OTHER_SECRETS,))
    assert stages.why_not_begin(fleet, reports) == "waits until the file of secrets fits n.example"


def test_only_a_rotation_needs_every_host(tmp_path):
    fleet = source_of(tmp_path).fleet
    reports = preview(a=EDIT, b=EDIT, c=EDIT, n=None)
    assert stages.why_not_begin(fleet, reports) is None
    assert "waits for n.example" in stages.why_not_begin(fleet, reports, rotates=True)


@pytest.mark.parametrize("is_new", [True, False])
def test_the_role_names_the_steps_that_decide_the_order(state, monkeypatch, is_new):
    consul_changes = [state.JOIN if is_new else "add the policy a"]
    monkeypatch.setitem(state.differences.__globals__, "pending", lambda _: consul_changes)
    empty = {name: [] for name in ("files", "uploads", "directories", "users", "packages", "units")}
    certificate = {"domain": "a.example", "file": "/missing.pem"} if is_new else {}
    steps = state.differences(wanted(**empty, pip="", pip_mark="/nowhere", certificate=certificate))["steps"]
    assert (stages.JOIN in steps, stages.CERTIFY in steps) == (is_new, is_new)
