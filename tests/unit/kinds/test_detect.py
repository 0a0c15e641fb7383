"""Whom to ask at an address that somebody typed."""

from __future__ import annotations

import pytest

from nodegate.kinds import adapters
from nodegate.kinds.detect import candidates, description, detection_failure, is_node
from nodegate.model import Failure, FailureKind, Node, Reading


def places(typed: str) -> dict[str, list[str]]:
    """The kinds that are tried at each URL, in order."""
    found: dict[str, list[str]] = {}
    for node in candidates(typed):
        found.setdefault(node.url, []).append(node.kind)
    return found


def test_a_complete_url_is_probed_as_given() -> None:
    own = sorted(adapters())
    assert places("https://node.example:444/v1/chain/evm/ws") == {
        "https://node.example:444/v1/chain/evm": own
    }
    assert places("http://[2001:db8::1]:8545/rpc/") == {"http://[2001:db8::1]:8545/rpc/": own}


def test_omitted_url_parts_are_guessed_and_the_default_ports_come_last() -> None:
    found = places("node.example")
    assert next(iter(found)) == "https://node.example"
    assert "http://node.example" in found
    assert found["https://node.example/v1/chain/evm"] == ["evm"]
    assert found["http://node.example:14265"] == ["hornet", "iri"]
    assert found["http://node.example:9000"] == ["rebased"]
    assert "http://[2001:db8::1]:8545" in places("2001:db8::1")


@pytest.mark.parametrize(
    "typed", ["", "two words", "ftp://node.example", "http://user@node.example", "node:port"]
)
def test_an_invalid_address_is_an_error(typed: str) -> None:
    with pytest.raises(ValueError, match=r"URL|must have no"):
        candidates(typed)


def test_a_redirect_and_a_timeout_are_reported_once_and_wrong_responses_by_kind() -> None:
    redirect = Failure(kind=FailureKind.REDIRECT, text="a redirect to there")
    silent = Failure(kind=FailureKind.REFUSED, text="connection refused (127.0.0.1:1)")
    lost = Failure(kind=FailureKind.STATUS, text="status 404")
    assert detection_failure([("evm", silent), ("iri", redirect)]) == redirect
    assert detection_failure([("evm", silent), ("iri", silent)]) == silent
    many = [("iri", Failure(kind=FailureKind.REFUSED, text=f"refused ({port})")) for port in range(5)]
    assert detection_failure(many).text == "refused (0); refused (1); 3 other addresses do not respond either"
    said = detection_failure([("evm", lost), ("hornet", silent), ("iri", lost)])
    assert (said.kind, said.text) == (
        FailureKind.STATUS,
        "it responds, but not as a node (evm, iri: status 404)",
    )


def test_a_mistyped_address_gets_a_suggestion_and_invalid_options_leave_no_candidate() -> None:
    with pytest.raises(ValueError, match=r"is not a valid address; did you mean 'https://node\.example'"):
        candidates("https//node.example")
    with pytest.raises(ValueError, match="no kind of node accepts these options"):
        candidates("http://h:1", options=lambda kind: {"colour": "red"})


def test_a_detected_node_is_described_with_its_software_and_a_plain_service_has_no_policy() -> None:
    node = Node(id="n", url="http://h:1", kind="iri")
    assert description(node, Reading(height=1, app="IRI", version="1.8.6")) == (
        "http://h:1 is a node of kind iri: IRI 1.8.6"
    )
    assert description(node, Reading(height=1)) == "http://h:1 is a node of kind iri"
    assert "treated as an HTTP service" in description(node, Reading())
    assert [
        is_node(found) for found in (Reading(height=1), Reading(), Failure(kind=FailureKind.TLS, text=""))
    ] == [
        True,
        False,
        False,
    ]
