"""Kind files: their validation, what their adapter reads, and how a process finds them."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.base.documents import load, parse
from nodegate.base.kind_files import kind_files_on_trial, read_kind_files, use_kind_files
from nodegate.cli.shared.kinds import use_config_kinds
from nodegate.errors import BadDocument, Malformed
from nodegate.kinds import BrokenKind, adapter_of, adapters
from nodegate.kinds.adapter import Conversation, Result
from nodegate.kinds.files import keeps
from nodegate.kinds.files.adapter import FileKind, file_kind
from nodegate.kinds.files.schema import HealthTable, NodeTable, ProbeTable, Read
from nodegate.kinds.policies import idempotent_methods, load_policy
from nodegate.model import Answer, BlockRef, Node, Question, Reading, Responses, Seconds
from nodegate.policy.check import require_valid
from nodegate.ports import BlockReader
from nodegate.settings.load import load_settings, relative_files
from support.nodes.near import KIND_FILE, NearNode

NODE = Node(id="a", url="http://a", kind="near")
HASH = "0x" + "ab" * 32
MINIMAL = '[probe]\nheight = { call = "head", path = "number" }\n'

Respond = Callable[[Question], Any]


@pytest.fixture(autouse=True)
def _own_kind_files() -> Iterator[None]:
    with kind_files_on_trial():
        yield


def kind(text: str) -> FileKind:
    return file_kind("near", parse(text, file="kinds/near.toml"))


def run(conversation: Conversation[Result], respond: Respond) -> Result:
    """`respond` returns a request's JSON response, or a whole `Answer`."""

    def answer(request: Question) -> Answer:
        found = respond(request)
        if isinstance(found, Answer):
            return found
        return Answer(status=200, body=json.dumps(found).encode(), duration=Seconds(0.0))

    try:
        requests = next(conversation)
        while True:
            requests = conversation.send(tuple(map(answer, requests)))
    except StopIteration as stop:
        return stop.value


def reading(text: str, respond: Respond) -> Reading:
    return run(kind(text).conversation(NODE), respond).reading


def near(node: NearNode) -> Respond:
    return lambda request: node.respond(json.loads(request.body))


def returning(result: object) -> Respond:
    return lambda request: {"id": 1, "result": result}


def write(folder: Path, text: str, name: str = "near") -> Path:
    """Write a kind file, and return the path of its nodegate.toml."""
    (folder / "kinds").mkdir(exist_ok=True)
    (folder / "kinds" / f"{name}.toml").write_text(text)
    (folder / "nodegate.toml").write_text(f'[pools.main]\nkind = "{name}"\n')
    return folder / "nodegate.toml"


def test_the_guides_example_reads_a_node_with_one_request() -> None:
    node = NearNode(earliest=400)
    assert reading(KIND_FILE, near(node)) == Reading(
        height=1000,
        hashes=(node.hash_of(1000),),
        head_time=pytest.approx(1773050547.129971),
        chain="mainnet",
        syncing=False,
        first_block=400,
        pruned=399,
        soft_limits=("old state", "old blocks", "old receipts"),
        version="2.6.3",
    )
    assert node.calls == {"status []": 1}
    assert len(KIND_FILE.partition("[methods.")[0].splitlines()) <= 60


def test_blocks_are_those_that_the_node_has_and_its_head_and_finalized_block() -> None:
    node = NearNode(earliest=400, skipped=frozenset({990}))
    report = run(kind(KIND_FILE).blocks(NODE, (1, 500, 990, 1001)), near(node))
    assert report.hashes == {height: node.hash_of(height) for height in (500, 998, 1000)}
    assert report.finalized == BlockRef(height=998, hash=node.hash_of(998))


def test_only_a_file_with_hash_at_has_fork_detection() -> None:
    assert isinstance(kind(KIND_FILE), BlockReader)
    assert not isinstance(kind(MINIMAL), BlockReader)


@pytest.mark.parametrize("number", [26, "26", "0x1a"])
def test_a_height_is_a_number_or_a_decimal_or_hexadecimal_string(number: object) -> None:
    assert reading(MINIMAL, returning({"number": number})).height == 26


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("time", 1_700_000_000, {"head_time": 1_700_000_000}),
        ("time", "1700000000000000000", {"head_time": 1_700_000_000}),
        ("time", "2023-11-14T22:13:20", {"head_time": 1_700_000_000}),
        ("syncing", {"current": 5}, {"syncing": True}),
        ("chain", 5, {"chain": "5"}),
        ("version", "/Satoshi:27.0.0/", {"app": "Satoshi", "version": "27.0.0"}),
        ("version", "v0.38.12", {"app": None, "version": "0.38.12"}),
        ("version", "trunk", {"app": None, "version": "trunk"}),
        ("earliest", None, {"first_block": None, "pruned": 0}),
    ],
)
def test_values_are_normalised(key: str, value: object, expected: dict[str, object]) -> None:
    text = f'{MINIMAL}{key} = {{ call = "head", path = "items.1", optional = true }}'
    found = reading(text, returning({"number": 1, "items": [None, value]}))
    assert {name: getattr(found, name) for name in expected} == expected


def test_a_second_request_gets_the_value_of_the_first() -> None:
    text = """[probe]
        height = { get = "/head", then = { get = "/blocks/{previous}", path = "number" } }
        [probe.hash_at]
        call = "id"
        params = ["{height}", "{height:decimal}", { at = "{height:hex}" }, "{null}"]
        then = { call = "block", params = ["{previous}"], path = "hash" }
    """

    def respond(request: Question) -> Any:
        if request.method == "GET":
            return {"/head": "a/b", "/blocks/a%2Fb": {"number": 26}}[request.path]
        call = json.loads(request.body)
        expected = {"id": [26, "26", {"at": "0x1a"}, None], "block": [7]}
        assert call["params"] == expected[call["method"]]
        return {"id": 1, "result": 7 if call["method"] == "id" else {"hash": HASH}}

    assert run(kind(text).blocks(NODE, (26,)), respond).hashes == {26: HASH}


def test_a_json_rpc_1_error_fails_the_probe_unless_its_read_is_optional() -> None:
    def respond(request: Question) -> Any:
        call = json.loads(request.body)
        assert call["jsonrpc"] == "1.0"
        if call["method"] == "head":
            return {"result": {"number": 5}, "error": None, "id": 1}
        body = b'{"result": null, "error": {"code": -28, "message": "Loading"}, "id": 1}'
        return Answer(status=500, body=body, duration=Seconds(0.0))

    text = f'{MINIMAL}jsonrpc = "1.0"\n[probe.peers]\ncall = "peers"\n'
    assert reading(f"{text}optional = true", respond) == Reading(height=5)
    with pytest.raises(Malformed, match=r'^peers: error -28 "Loading"$'):
        reading(text, respond)


@pytest.mark.parametrize(
    ("result", "message"),
    [
        ({"numbr": 1}, "number is missing; the result is an object with \"numbr\"; did you mean 'numbr'?"),
        ({"number": None}, "number is null"),
        ({"number": True}, "number is true, not a number"),
        ({"number": {"value": 1}}, 'number is an object with "value", not a number'),
        ([1], "number is missing; the result is a list of length 1"),
    ],
)
def test_a_wrong_path_is_named_with_its_line_and_what_the_response_has(result: object, message: str) -> None:
    with pytest.raises(Malformed) as error:
        reading(MINIMAL, returning(result))
    assert str(error.value) == f"near.toml:2: probe.height: head: {message}"


def test_a_wrong_path_does_not_disable_fork_detection_silently() -> None:
    adapter = kind(KIND_FILE.replace("header.hash", "hash"))
    with pytest.raises(Malformed, match=r"near.toml:14: probe.hash_at: block: hash is missing"):
        run(adapter.blocks(NODE, (5,)), near(NearNode()))


def test_an_inspection_notices_that_hash_and_hash_at_differ() -> None:
    text = (
        f'{MINIMAL}hash = {{ call = "head", path = "parent" }}\n'
        'hash_at = { call = "block", params = ["{height}"], path = "hash" }'
    )
    values = run(kind(text).inspect(), returning({"number": 5, "hash": HASH, "parent": "f" * 64}))
    (fault,) = (each.fault for each in values if each.fault)
    assert (fault.line, fault.message) == (4, f"reads {HASH} at height 5, but probe.hash reads {'f' * 64}")


def test_an_inspection_warns_of_a_height_that_is_a_count_of_blocks() -> None:
    text = f'{MINIMAL}hash_at = {{ call = "block", params = ["{{height}}"], path = "hash" }}'

    def node(request: Question) -> object:
        is_future = json.loads(request.body)["params"] == [5]
        return returning(None if is_future else {"number": 5, "hash": HASH})(request)

    *_, hash_at = run(kind(text).inspect(), node)
    assert (hash_at.value, hash_at.fault) == (HASH, None)
    assert hash_at.warning.startswith("read at 4, since the node lacks 5")


_NAMES = st.sampled_from(
    ["sync_info", "latest_block_height", "latest_block_time", "header", "height", "hash"]
)
_RESULTS = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(_NAMES | st.text(max_size=3), inner),
    max_leaves=8,
)


@given(result=_RESULTS)
def test_any_result_gives_values_or_printable_errors(result: object) -> None:
    adapter = kind(KIND_FILE)
    assert all(str(each.fault).isprintable() for each in run(adapter.inspect(), returning(result)))
    for conversation in (adapter.conversation(NODE), adapter.blocks(NODE, (1,))):
        with suppress(Malformed):
            run(conversation, returning(result))


@pytest.mark.parametrize(
    ("added", "error"),
    [
        ('peer = { call = "n" }', "3: probe.peer: unknown key; did you mean 'peers'?"),
        ('peers = { call = "n", pth = "a" }', "3: probe.peers.pth: unknown key; did you mean 'path'?"),
        ('peers = { call = "n", path = "a[0]" }', "3: probe.peers.path: 'a[0]' is not a path such as"),
        ('peers = { path = "a" }', "3: probe.peers: set either call or get"),
        ('peers = { get = "http://other" }', "3: probe.peers.get: 'http://other' is not a URL path"),
        (
            'peers = { call = "n", params = ["{height}"] }',
            "3: probe.peers: {height} is not a placeholder here",
        ),
        (
            'peers = { call = "n", then = { call = "m" } }',
            "3: probe.peers.then: the request needs {previous}",
        ),
        ('hash_at = { call = "n", params = [1] }', "3: probe.hash_at: the request needs one of {height"),
        ('hash = { call = "other" }', "3: probe.hash: must have the request of probe.height"),
        ("finality_depth = 6", "3: probe.finality_depth: needs probe.hash_at"),
        ("[health]\nmin_peers = 1", "4: health.min_peers: needs probe.peers"),
        ("[methods.a]\nidempotnt = true", "4: methods.a.idempotnt: unknown key; did you mean 'idempotent'?"),
        ('[[errors]]\nclass = "missing"\nmessage = "*"', "5: errors[0].message: '*' has too little text"),
        ("[nodes]", "3: nodes: unknown key"),
        ("height = 5", "3: not valid TOML"),
    ],
)
def test_an_invalid_file_is_refused_with_file_line_and_key(tmp_path: Path, added: str, error: str) -> None:
    with pytest.raises(BadDocument) as raised:
        use_config_kinds(write(tmp_path, MINIMAL + added), {})
    assert str(raised.value).startswith(f"{tmp_path}/kinds/near.toml:{error}")


@pytest.mark.parametrize(("name", "error"), [("evm", "rename the file"), ("Near", "lower-case letters")])
def test_a_file_needs_a_name_that_can_be_its_kind(tmp_path: Path, name: str, error: str) -> None:
    with pytest.raises(BadDocument, match=error):
        use_config_kinds(write(tmp_path, MINIMAL, name), {})
    assert not isinstance(adapters()["evm"], BrokenKind)


def test_an_invalid_file_affects_only_its_own_kind_in_other_commands(tmp_path: Path) -> None:
    write(tmp_path, "[probe]")
    write(tmp_path, MINIMAL, "other")
    use_kind_files(read_kind_files(tmp_path / "kinds"))
    assert isinstance(adapters()["other"], FileKind)
    with pytest.raises(Malformed, match=r"near.toml:1: probe.height: is missing"):
        adapters()["near"].read(NODE, ())


def test_the_policy_follows_from_the_probe_and_from_changes_of_the_file(tmp_path: Path) -> None:
    use_config_kinds(write(tmp_path, KIND_FILE), {})
    assert require_valid(load_policy("near")) == ()
    policy = load_policy("near").policy
    assert policy.chain.is_decimal
    assert (policy.chain.block_request.method, policy.chain.block_request.hash) == ("block", "header.hash")
    assert (policy.monotonic.ask, policy.monotonic.height) == (("status",), "sync_info.latest_block_height")
    assert idempotent_methods("near") == {"status", "block", "query"}
    with kind_files_on_trial():
        use_config_kinds(write(tmp_path, MINIMAL), {})
        assert idempotent_methods("near") == frozenset()
    assert "status" in idempotent_methods("near")


def test_settings_know_their_kind_files_and_are_copied_with_them(tmp_path: Path) -> None:
    config = write(tmp_path, MINIMAL)
    assert load_settings(config, {}).pool("main").kind == "near"
    assert relative_files(load(config)) == ["kinds/near.toml"]
    assert "near" not in adapters()


def test_a_variable_names_the_folder_without_a_configuration_file(tmp_path: Path) -> None:
    write(tmp_path, MINIMAL)
    use_config_kinds(None, {"NODEGATE_KINDS": str(tmp_path / "kinds")})
    assert "near" in adapters()
    with pytest.raises(BadDocument, match="is not a folder"):
        use_config_kinds(None, {"NODEGATE_KINDS": str(tmp_path / "typo")})


def test_every_key_is_in_the_reference() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/kind-files.md").read_text()
    keys = [key for table in (NodeTable, ProbeTable, Read, HealthTable) for key in table.model_fields]
    assert [key for key in keys if f"\n| `{key}` |" not in page] == []


def test_a_file_states_the_responses_of_its_api_and_keeps_the_other_defaults() -> None:
    assert kind(MINIMAL).traffic.responses == Responses()
    stated = kind(MINIMAL + '[responses]\nheaders = ["x-chain-*"]\nstatuses = [200, 202]\n')
    assert stated.traffic.responses == Responses(statuses=(200, 202), headers=("x-chain-*",))


@pytest.mark.parametrize("line", ["statuses = [308]", 'content_types = ["a/b,c/d"]', 'headers = ["*"]'])
def test_a_file_cannot_allow_a_redirect_or_every_header(line: str) -> None:
    with pytest.raises(BadDocument, match="responses"):
        kind(f"{MINIMAL}[responses]\n{line}\n")


KEEPS = """
[probe.keeps.blocks]
call = "block"
params = ["{height}"]
pruned = ["is pruned"]
[probe.keeps.transactions]
call = "block"
params = ["{height}"]
path = "txs.0"
then = { call = "tx", params = ["{previous}"] }
pruned = ["not indexed"]
"""


def test_a_file_says_how_to_find_what_a_node_keeps() -> None:
    def respond(request: Question) -> object:
        call = json.loads(request.body)
        if call["method"] == "head":
            return {"id": 1, "result": {"number": 10_000}}
        (height,) = call["params"]
        first, error = {"block": (4_000, "is pruned"), "tx": (9_000, "not indexed")}[call["method"]]
        return {"id": 1, "error": error} if height < first else {"id": 1, "result": {"txs": [height]}}

    node = NODE
    while (result := run(kind(MINIMAL + KEEPS).conversation(node), respond)).learned:
        node = replace(node, options=result.learned)
    found = result.reading
    assert found.transactions is not None
    assert 3_960 < (found.first_block or 0) <= 4_000
    assert 9_000 <= (found.transactions.first(10_000) or 0) < 9_040
    assert found.state is None


@pytest.mark.parametrize(
    "response", [{"code": 0, "log": "key does not exist"}, {"code": 1, "log": "bad path"}]
)
def test_an_application_without_the_cosmos_sdk_does_not_count_as_pruned(response: object) -> None:
    respond = returning({"response": response})
    adapter = adapter_of("cometbft")
    assert isinstance(adapter, FileKind)
    node = NODE
    while learned := run(keeps.probe_keeps(adapter.probe, node, Reading(height=9000)), respond):
        node = replace(node, options=learned)
    state = keeps.with_keeps(Reading(height=9000), adapter.probe, node.options).state
    assert state is not None
    assert (state.lost, state.is_final) == (None, True)
