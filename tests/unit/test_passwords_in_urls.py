"""No error repeats a part of a password in a URL, whatever its characters and wherever the URL is entered."""

from __future__ import annotations

import json
import string
from collections.abc import Callable
from urllib.parse import quote

import pytest

from nodegate.base.documents import Document, validate
from nodegate.base.text.redaction import Redactor, shown_arguments, shown_url
from nodegate.errors import NodegateError
from nodegate.kinds.detect import candidates
from nodegate.model import Instant
from nodegate.nodes.records.lists.read import read_list
from nodegate.nodes.records.node import new_node
from nodegate.nodes.sources.make import make_sources
from nodegate.nodes.sources.watch import SourceList, update_list
from nodegate.settings.checks import checked_url
from nodegate.settings.registry import SourceSettings
from nodegate.settings.sections import Settings
from nodegate.web.portal.address_rules import url_of

SEPARATORS = [*string.punctuation, " ", "ä", "\N{FULLWIDTH SOLIDUS}", "@x/", "/x@", "?x=", "://", "[x]"]
PASSWORDS = [*(f"horse{each}stable" for each in SEPARATORS), "/horse", "4711/stable", "4711?stable"]


def settings(**data: object) -> None:
    document = Document(file="nodegate.toml", data=data, lines={})
    make_sources(validate(Settings, document), document)


def listed(text: str, file: str) -> object:
    found = read_list(text, file, kind="evm")
    return [node.url for node in found.nodes], found.ignored, found.unusable


def discovered(url: str) -> object:
    source = SourceSettings(url="plugin://nodes", kind="evm")
    return update_list(SourceList(name="source"), [{"url": url}], Instant(0), source).faults


ENTRANCES: dict[str, Callable[[str], object]] = {
    "node": lambda address: new_node({"kind": "evm", "url": f"http://{address}"}),
    "node without a scheme": lambda address: new_node({"kind": "evm", "url": address}),
    "mistyped scheme": lambda address: new_node({"kind": "evm", "url": f"http:/{address}"}),
    "WebSocket": lambda address: new_node(
        {"kind": "evm", "url": "http://node", "options": {"websocket_url": f"ws://{address}"}}
    ),
    "other URLs": lambda address: checked_url(f"http://{address}"),
    "detection": lambda address: candidates(f"http://{address}"),
    "detection without a scheme": candidates,
    "plain list": lambda address: listed(f"http://{address}", "nodes.txt"),
    "plain list with kinds": lambda address: listed(f"evm http://{address}", "nodes.txt"),
    "table": lambda address: listed(f"url,weight\nhttp://{address},1", "nodes.csv"),
    "chain list": lambda address: listed(json.dumps([{"rpc": [f"wss://{address}"]}]), "nodes.json"),
    "discovered node": lambda address: discovered(f"http://{address}"),
    "registry": lambda address: settings(registry={"url": f"consul://{address}"}),
    "DNS": lambda address: settings(sources=[{"url": f"dns://{address}"}]),
    "Docker": lambda address: settings(sources=[{"url": f"docker://{address}"}]),
    "Kubernetes": lambda address: settings(sources=[{"url": f"kubernetes://{address}"}]),
    "registration page": lambda address: url_of(f"http://{address}", kind="evm"),
    "process list": lambda address: shown_arguments(["--node", f"evm=http://{address}", address]),
    "support bundle": lambda address: Redactor()("url = " + json.dumps(f"http://{address}")),
}


@pytest.mark.parametrize("entrance", ENTRANCES)
def test_no_part_of_a_password_is_shown(entrance: str) -> None:
    leaks = []
    for password in PASSWORDS:
        try:
            shown = str(ENTRANCES[entrance](f"staker:{password}@127.0.0.1:8545"))
        except (NodegateError, ValueError) as error:
            shown = str(error)
        if any(part in shown for part in ("horse", "stable", "4711")):
            leaks.append(f"{password}: {shown}")
    assert not leaks, "\n".join(leaks)


def test_the_error_says_how_to_write_the_password_and_that_works() -> None:
    with pytest.raises(NodegateError, match=r"'http://node:8545' .* %2F for /"):
        new_node({"kind": "evm", "url": "http://staker:horse/stable@node:8545"})
    for password in PASSWORDS:
        node = new_node({"kind": "evm", "url": f"http://staker:{quote(password, safe='')}@node:8545"})
        assert (node.url, node.key) == ("http://node:8545", f"staker:{password}")


def test_a_query_may_contain_an_at_sign() -> None:
    url = "https://node:8545/rpc?user=me@example.org&key=horse"
    assert new_node({"kind": "evm", "url": url}).url == url.replace("horse", "{key}")
    assert "horse" not in shown_url(url)
