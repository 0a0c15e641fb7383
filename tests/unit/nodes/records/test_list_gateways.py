"""Node lists from the configuration files of other gateways."""

from __future__ import annotations

import pytest

from nodegate.errors import BadDocument
from nodegate.nodes.records.lists.read import read_list

A = "http://192.0.2.1:8545"
B = "https://rpc.example.org"

FILES = {
    "erpc.yaml": f"""\
server: {{httpPortV4: 4000}}
projects:
  - id: wallets
    upstreams: &upstreams
      - {{id: a, endpoint: "{A}", evm: {{chainId: 1}}}}
      - {{id: b, endpoint: "{B}", group: fallback}}
  - id: indexers
    upstreams: *upstreams
""",
    "proxyd.toml": f"""\
[backends.a]
rpc_url = "{A}"
max_rps = 0
[backends.b]
rpc_url = "{B}"
[backend_groups.all]
backends = ["a", "b"]
fallbacks = ["b"]
""",
    "dshackle.yaml": f"""\
host: 0.0.0.0
port: 2449
cluster:
  upstreams:
    - {{id: a, chain: ethereum, connection: {{ethereum-pos: {{execution: {{rpc: {{url: "{A}"}}}}}}}}}}
    - {{id: b, chain: ethereum, role: secondary, connection: {{ethereum: {{rpc: {{url: "{B}"}}}}}}}}
""",
    "nodecore.yml": f"""\
upstream-config:
  upstreams:
    - {{id: a, chain: ethereum, connectors: [{{type: json-rpc, url: "{A}"}}]}}
    - {{id: b, chain: ethereum, connectors: [{{type: rest, url: "{A}"}}, {{type: json-rpc, url: "{B}"}}]}}
""",
    "dugtrio.yaml": f"""\
server: {{host: 127.0.0.1, port: "8080"}}
endpoints:
  - {{name: a, url: "{A}"}}
  - {{name: b, url: "{B}"}}
""",
}


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize("piped", [False, True])
def test_each_gateways_upstreams_become_nodes(name, piped):
    found = read_list(FILES[name], "-" if piped else name)
    kind = "beacon" if name == "dugtrio.yaml" else "evm"
    tier = 1 if name in {"nodecore.yml", "dugtrio.yaml"} else 2
    assert [(node.id, node.url, node.kind, node.pool, node.tier, node.provider) for node in found.nodes] == [
        ("a", A, kind, "main", 1, None),
        ("b", B, kind, "main", tier, None),
    ]


def erpc(*upstreams):
    return read_list(
        "projects:\n- upstreams:\n" + "".join(f"  - {each}\n" for each in upstreams), "erpc.yaml"
    )


def test_each_chain_gets_a_pool():
    found = erpc(f"{{endpoint: '{A}', evm: {{chainId: 1}}}}", f"{{endpoint: '{B}', evm: {{chainId: 10}}}}")
    assert [node.pool for node in found.nodes] == ["chain-1", "chain-10"]


def test_credentials_become_the_nodes_key():
    variable, header = erpc(
        f"endpoint: {B}/v2/${{RPC_KEY}}",
        f"{{endpoint: '{A}', jsonRpc: {{headers: {{Authorization: Bearer s3cret}}}}}}",
    ).nodes
    assert (variable.url, variable.key) == (B + "/v2/{key}", "env:RPC_KEY")
    assert (header.headers, header.key) == ({"Authorization": "Bearer {key}"}, "s3cret")
    text = f'[backends.a]\nrpc_url = "{A}"\nusername = "me"\npassword = "p@ss/word"\nmax_rps = 3\n'
    (login,) = read_list(text, "proxyd.toml").nodes
    assert (login.url, login.key, login.provider.requests_per_second) == (A, "me:p@ss/word", 3)


def test_settings_without_an_equivalent_are_reported_without_their_secrets():
    found = erpc(
        f"{{endpoint: '{A}', failsafe: {{}}}}", "{id: paid, endpoint: 'alchemy://s3cret'}", "endpoint: $URL"
    )
    assert (found.ignored, found.unusable) == (("failsafe",), ("paid in line 4", "the upstream in line 5"))


def test_an_invalid_upstream_is_an_error_with_its_line():
    with pytest.raises(BadDocument) as caught:
        erpc(f"endpoint: {A}", "endpoint: http://192.0.2.2:99999")
    assert [(fault.line, fault.key) for fault in caught.value.faults] == [(4, "nodes[1].url")]


def test_a_websocket_url_and_labels_are_imported():
    text = f'[backends.a]\nrpc_url = "{B}/${{KEY}}"\nws_url = "wss://ws.example.org/${{KEY}}"\n'
    (node,) = read_list(text, "proxyd.toml").nodes
    assert node.options == {"websocket_url": "wss://ws.example.org/{key}"}
    (node,) = read_list(
        f'url,labels,Label Rack\n{A},"region=eu; owner=Ann",4\n', "nodes.csv", kind="evm"
    ).nodes
    assert node.labels == {"owner": "Ann", "rack": "4", "region": "eu"}
