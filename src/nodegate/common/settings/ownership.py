"""Ownership and owners as people write them. Pure.

A node without a statement is trusted. So whatever may be meant as one is understood or refused, but never ignored."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping

from nodegate.common.model import OWNER_LABEL, Node, Ownership
from nodegate.common.redaction import without_login
from nodegate.common.spelling import folded, resembles, says_no, says_third_party

_OUTSIDERS = re.compile(
    r"third|3rd|^3p$|party|volunt|extern|communit|partner|^other|else|untrust|strange|foreign|outside|unknown|^not|public"
)
_PREFIX = re.compile(r"^.*nodegate/?")


def parse_ownership(text: str) -> Ownership:
    """Raises ValueError."""
    if says_third_party(text):
        return Ownership.THIRD_PARTY
    try:
        return Ownership(folded(text))
    except ValueError:
        raise ValueError(f"{without_login(text)[:80]!r} is not one of {', '.join(Ownership)}") from None


def may_mean_outsider(text: str) -> bool:
    """False for the teams and contracts that inventories of the operator's own machines have under `ownership`."""
    return _OUTSIDERS.search(folded(text)) is not None or _resembles_third_party(text)


def is_ownership_key(name: str) -> bool:
    """True for `ownership` with a typo or further words."""
    word = _PREFIX.sub("", folded(name))
    return "ownership" in word or resembles(word, "ownership")


def suggests_third_party(name: str, value: object) -> bool:
    """True if a field that nodegate does not read seems to say that the node is a third party's."""
    if isinstance(value, Mapping):
        return any(suggests_third_party(str(key), each) for key, each in value.items())
    if isinstance(value, list):
        return any(suggests_third_party(name, each) for each in value)
    text = str(value)
    if says_no(text):
        return False
    if _resembles_third_party(name):
        return True
    if resembles(name, "ownership"):
        return may_mean_outsider(text)
    pairs = (item.partition("=") for item in re.split(r"[,;]", text))
    return any(
        suggests_third_party(key, rest[:80].replace("=", "")) if equals else _resembles_third_party(key)
        for key, equals, rest in pairs
    )


def _resembles_third_party(text: str) -> bool:
    return says_third_party(text) or resembles(text, "thirdparty") or resembles(text, "volunteer")


def check_foreign_keys(pairs: Iterable[tuple[str, str]], key: str) -> None:
    """Raise ValueError if a workload's labels, meta or tags declare a third party without the proper `key`. Other
    programs read them too, so a team's name under `ownership` is no error."""
    for name, text in pairs:
        bare = _PREFIX.sub("", folded(name)).removeprefix("label")
        is_stated = is_ownership_key(name) and _resembles_third_party(text)
        if is_stated or (says_third_party(bare) and not says_no(text)):
            raise ValueError(f"{name[:80]!r} seems to mark a third party's node: state whose it is in {key}")


def label_faults(nodes: Collection[Node], others: Iterable[Node] = ()) -> Iterator[tuple[Node, str]]:
    """The `nodes` whose labels would give one owner a second vote, or that seem to be a third party's but count as
    trusted; each with a message. The spellings of `others` are taken to be right."""
    spellings: dict[str, str] = {}
    for node in (*others, *nodes):
        if node.is_third_party and (owner := node.labels.get(OWNER_LABEL)):
            spellings.setdefault(folded(owner), owner)
    for node in nodes:
        if message := _label_fault(node, spellings):
            yield node, message


def _label_fault(node: Node, spellings: Mapping[str, str]) -> str:
    if node.ownership is not None and not node.is_third_party:
        return ""
    if node.is_third_party and (owner := node.labels.get(OWNER_LABEL)):
        if (known := spellings[folded(owner)]) != owner:
            return f"{OWNER_LABEL} {owner!r} would be another owner than {known!r}: use one spelling"
        return ""
    for name, value in node.labels.items():
        if resembles(name, OWNER_LABEL) and not says_no(value):
            return f"the label for a node's owner is {OWNER_LABEL}, not {name}"
        if not node.is_third_party and is_ownership_key(name) and _resembles_third_party(value):
            return f"the label {name} does not state whose node it is: set the field ownership"
    return ""
