"""`[[sources]]` as sources."""

from __future__ import annotations

from importlib.metadata import entry_points

import pytest

from nodegate.base.documents import parse
from nodegate.errors import BadDocument
from nodegate.nodes.sources.dns import DnsSource
from nodegate.nodes.sources.file import FileSource
from nodegate.nodes.sources.make import make_sources
from nodegate.settings.sections import Settings


def make(table: str) -> object:
    document = parse(f"[[sources]]\n{table}", file="t.toml")
    (source,) = make_sources(Settings.model_validate(document.data), document)
    return source


def test_the_scheme_names_the_class() -> None:
    assert isinstance(make('url = "file:///etc/nodes.csv"'), FileSource)
    assert isinstance(make('url = "dns://example.org:8545"\nkind = "evm"\ntls = true'), DnsSource)


@pytest.mark.parametrize(
    ("table", "fault"),
    [
        ('url = "fiel:///x"', "t.toml:2: sources[0].url: fiel:// is not a source of nodes; known: {known}; did you mean 'file'?"),
        ('url = "file:///x"\ntsl = 1', "t.toml:3: sources[0].tsl: is not a key of file:// sources; known: block, kind, pool, url"),
        ('url = "file://x"', "t.toml:2: sources[0].url: write file:///PATH with an absolute path, not file://x"),
        ('url = "dns://x"\nkind = "evm"', "t.toml:2: sources[0].url: write dns://NAME:PORT, not dns://x"),
        ('url = "dns+srv://x:1"', "t.toml:2: sources[0].url: write dns+srv://NAME, not dns+srv://x:1: the records have the ports"),
        ('url = "dns+srv://x"\nserver = "ns1"', "t.toml:2: sources[0].url: `server` is the address and port of a name server, such as 127.0.0.1:8600"),
        ('url = "docker://x"', "t.toml:2: sources[0].url: write docker:///run/docker.sock or docker://HOST:PORT, not docker://x"),
        ('url = "kubernetes://x"\nport = "auth-rpc"', "t.toml:2: sources[0].url: `port` is 'auth-rpc', which no client may reach: write the port for clients, such as http-rpc or 8545"),
    ],
)  # fmt: skip
def test_a_source_that_cannot_be_used_is_a_fault_at_its_line(table: str, fault: str) -> None:
    with pytest.raises(BadDocument) as raised:
        make(table)
    assert str(raised.value) == fault.format(
        known=", ".join(sorted(entry_points(group="nodegate.sources").names))
    )
