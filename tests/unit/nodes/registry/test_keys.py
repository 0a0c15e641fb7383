"""Where the keys of nodes come from, and what is shown of them."""

from __future__ import annotations

import logging
from dataclasses import replace
from pathlib import Path

import pytest

from contract.memory_registry import Memory, MemoryRegistry
from contract.registry_contract import FixedClock, a_node
from nodegate.base.files.text import UnusableFile
from nodegate.model import Intent, Node, Source
from nodegate.nodes.records.node import document_of, revise
from nodegate.nodes.registry.keys import KeyedRegistry, read_key
from nodegate.nodes.sources.registry import SourcedRegistry

TYPED = "0123456789abcdef"
ENVIRON = {"EXAMPLE_KEY": "from-the-environment"}


def keyed(node_id: str, key: str, source: Source = Source.REGISTRY) -> Node:
    return replace(a_node(node_id), url="https://eth.example.org/v3/{key}", key=key, source=source)


def gateway(memory: Memory, directory: Path, *declared: Node) -> KeyedRegistry:
    inner = SourcedRegistry(MemoryRegistry(FixedClock(), memory), declared)
    return KeyedRegistry(inner, directory, ENVIRON)


async def test_a_key_that_was_typed_is_in_a_private_file_and_the_node_names_that(tmp_path: Path) -> None:
    memory = Memory()
    keys = tmp_path / "keys"
    registry = gateway(memory, keys, keyed("file", TYPED))
    stored = await registry.put(keyed("eth", TYPED))
    for node in (stored, *(await registry.read()).nodes):
        assert (node.key, node.secret.value) == (f"file:{keys / node.id}", TYPED)
        assert TYPED not in f"{node!r}{document_of(node)}"
    assert ((keys / "eth").read_text(), (keys / "eth").stat().st_mode & 0o777) == (f"{TYPED}\n", 0o600)
    # Another gateway has it from the registry, and nothing is lost by a change.
    await registry.put(revise(stored, {"weight": 7}))
    (other,) = (await gateway(memory, tmp_path / "other").read()).nodes
    assert (other.weight, other.secret.value) == (7, TYPED)
    await registry.delete("eth", other.version)
    await gateway(memory, keys, keyed("file", TYPED)).read()
    assert [path.name for path in keys.iterdir()] == ["file"]


async def test_a_declared_node_with_a_key_can_be_drained(tmp_path: Path) -> None:
    registry = gateway(Memory(), tmp_path, keyed("typed", TYPED), keyed("named", "env:EXAMPLE_KEY"))
    for node in (await registry.read()).nodes:
        assert (await registry.put(replace(node, intent=Intent.DRAIN))).intent is Intent.DRAIN


async def test_peoples_own_files_beside_those_of_typed_keys_stay_and_are_read(tmp_path: Path) -> None:
    memory = Memory()
    keys = tmp_path / "keys"
    file = keys / "example"
    (keys / "folder").mkdir(parents=True)
    file.write_text("first")
    (keys / "of-nobody").write_text("old")
    declared = keyed("declared", f"file:{file}")
    registry = gateway(memory, keys, declared)
    await registry.put(keyed("added", f"file:{file}"))
    for node in (await registry.read()).nodes:
        await registry.put(replace(node, intent=Intent.DRAIN))
    file.write_text("second")
    for node in (await gateway(memory, keys, declared).read()).nodes:
        assert (node.intent, node.key, node.secret.value) == (Intent.DRAIN, f"file:{file}", "second")
    assert {path.name for path in keys.iterdir()} == {"example", "folder"}


async def test_a_key_file_can_replace_a_literal_key(tmp_path: Path) -> None:
    registry = gateway(Memory(), tmp_path)
    typed = await registry.put(keyed("eth", TYPED))
    place = typed.key
    other = await registry.put(replace(typed, key="env:EXAMPLE_KEY"))
    (tmp_path / "eth").write_text("own")
    own = await registry.put(replace(other, key=place))
    assert (own.key, own.secret.value) == (place, "own")


@pytest.mark.parametrize("text", ["\ufeffsecret\r\n", "secret", "  secret \n\n"])
async def test_whitespace_that_editors_add_around_a_key_is_stripped(tmp_path: Path, text: str) -> None:
    file = tmp_path / "example"
    file.write_text(text)
    (node,) = (await gateway(Memory(), tmp_path / "keys", keyed("n", f"file:{file}")).read()).nodes
    assert node.secret.value == "secret"


async def test_a_changed_key_counts_and_one_that_is_gone_goes_on_with_the_reason(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "example"
    registry = gateway(Memory(), tmp_path / "keys", keyed("n", f"file:{file}"))

    async def read() -> tuple[str, str]:
        (node,) = (await registry.read()).nodes
        return node.secret.value, node.secret.fault

    with caplog.at_level(logging.WARNING):
        for text, value, fault in (
            (None, "", "cannot be read: No such file or directory"),
            ("first", "first", ""),
            ("second", "second", ""),
            ("", "second", "is empty"),
            ("two\nlines", "second", "must contain only the key, on one line"),
        ):
            if text is not None:
                file.write_text(text)
            assert await read() == (value, fault and f"the key file {file} {fault}")
            await read()
    assert len(caplog.records) == 4, "each trouble, and its end, is said once"


async def test_the_environment_has_keys_too(tmp_path: Path) -> None:
    registry = gateway(Memory(), tmp_path, keyed("a", "env:EXAMPLE_KEY"), keyed("b", "env:OTHER"))
    first, second = (await registry.read()).nodes
    assert first.secret.value == ENVIRON["EXAMPLE_KEY"]
    assert second.secret.fault == "the variable OTHER is not set"


async def test_services_of_others_cannot_have_files_of_this_machine_sent_anywhere(tmp_path: Path) -> None:
    memory = Memory()
    file = tmp_path / "password"
    file.write_text("hunter2")
    await MemoryRegistry(FixedClock(), memory).put(keyed("n", f"file:{file}", source=Source.SERVICE))
    (node,) = (await gateway(memory, tmp_path / "keys").read()).nodes
    assert (node.secret.value, "add the node by command" in node.secret.fault) == ("", True)


async def test_commands_get_no_key_of_a_node_and_none_of_nodegates_secrets(tmp_path: Path) -> None:
    environ = {
        **ENVIRON,
        "CONSUL_HTTP_TOKEN": "t",
        "NODEGATE_TOKEN": "t",
        "PATH": "/bin",
        "OS_PASSWORD": "cloud",
    }
    inner = SourcedRegistry(MemoryRegistry(FixedClock(), Memory()), (keyed("eth", "env:EXAMPLE_KEY"),))
    registry = KeyedRegistry(inner, tmp_path, environ)
    await registry.read()
    assert registry.environ_for_commands() == {"PATH": "/bin", "OS_PASSWORD": "cloud"}


async def test_nodes_without_keys_are_given_back_as_they_are(tmp_path: Path) -> None:
    registry = gateway(Memory(), tmp_path / "keys")
    plain = await registry.put(a_node("plain"))
    assert (await registry.read()).nodes == (plain,)
    keyed_one = await registry.put(keyed("eth", "env:EXAMPLE_KEY"))
    assert (await registry.read()).nodes == (keyed_one, plain)
    assert not (tmp_path / "keys").exists()


def test_a_key_is_read_from_its_reference_or_taken_literally() -> None:
    environ = {"A": " from A ", "C": "a\x00b"}
    assert [read_key(key, environ) for key in ("typed", "env:A")] == ["typed", "from A"]
    for key, words in (("env:B", "the variable B is not set"), ("env:C", "only the key, on one line")):
        with pytest.raises(UnusableFile, match=words):
            read_key(key, environ)
