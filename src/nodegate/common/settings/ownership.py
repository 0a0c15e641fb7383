"""Recognises a node's ownership and owner in the many ways that people write them. Pure.

A node without a stated ownership is trusted. So nothing that may be meant as such a statement is ignored: in doubt, the
node is untrusted."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from nodegate.common.model import OWNER_LABEL, Node, Ownership
from nodegate.common.redaction import without_login
from nodegate.common.settings.labels import FIELD_PREFIX
from nodegate.common.spelling import FALSE_WORDS, folded, resembles, says_no, says_third_party, words_of

IN_DOUBT = {"ownership": Ownership.THIRD_PARTY.value}
"""The label that marks a node as possibly a third party's. Unlike the field `ownership`, it makes `nodegate status` ask
the operator to state the ownership, and a stated ownership overrides it."""

_OUTSIDERS = re.compile(
    r"""
    ^(not|others?|3p)\b
    | \b(third|3rd|party|parties|voluntary|extern(e|al|als|ally)?|community|communities|partners?|else)\b
    | \b(untrusted|strangers?|foreign|outside|outsiders?|unknown)\b
    | \bpublic\b(?!.*\bteam\b)  # a "public RPC team" is the operator's own
    """,
    re.VERBOSE,
)
_PREFIX = re.compile(r"^.*nodegate/?")


def parse_ownership(text: str) -> Ownership:
    """Parse an ownership in any spelling. Raises ValueError for an unknown one."""
    if says_third_party(text):
        return Ownership.THIRD_PARTY
    try:
        return Ownership(folded(text))
    except ValueError:
        raise ValueError(f"{without_login(text)[:80]!r} is not one of {', '.join(Ownership)}") from None


def may_mean_outsider(text: str) -> bool:
    """Whether an `ownership` value may denote a third party. False for the team and contract names that inventories of
    the operator's own machines often have there."""
    words = words_of(text)
    return _OUTSIDERS.search(" ".join(words)) is not None or any(map(_resembles_third_party, (text, *words)))


def is_ownership_key(name: str) -> bool:
    """Whether a field name means `ownership`, possibly with a typo or further words."""
    word = _PREFIX.sub("", folded(name))
    return "ownership" in word or resembles(word, "ownership")


def suggests_third_party(name: str, value: object) -> bool:
    """True if a field that nodegate does not read seems to say that the node is a third party's."""
    if isinstance(value, Mapping):
        return any(suggests_third_party(str(key), each) for key, each in value.items())
    if isinstance(value, list):
        return any(suggests_third_party(name, each) for each in value)
    text = str(value)
    if not affirms(name, text):
        return False
    if _resembles_third_party(_PREFIX.sub("", folded(name))):
        return True
    if resembles(name, "ownership"):
        return may_mean_outsider(text)
    pairs = (item.partition("=") for item in re.split(r"[,;]", text))
    return any(
        suggests_third_party(key, rest[:80].replace("=", "")) if equals else _resembles_third_party(key)
        for key, equals, rest in pairs
    )


def affirms(name: str, text: str) -> bool:
    """Whether a field's value may mean yes. False for a no, and for a count such as `volunteers=3`."""
    word = text.strip().casefold()
    is_count = folded(name).endswith("s") and word.isdecimal()
    return not (says_no(text) or word in FALSE_WORDS or word == "n/a" or is_count)


def _resembles_third_party(text: str) -> bool:
    return says_third_party(text) or resembles(text, "thirdparty") or resembles(text, "volunteer")


def states_ownership(keys: Collection[str]) -> bool:
    """True if nodegate's own `keys` among a workload's labels or meta, without their prefix, say whose node it is."""
    return "ownership" in keys or FIELD_PREFIX + OWNER_LABEL in keys


def marks_third_party(pairs: Iterable[tuple[str, str]]) -> bool:
    """Whether a workload's labels, metadata or tags declare a third party under a key that is not nodegate's. Other
    programs use such keys too, so a team's name under `ownership` does not count."""
    for name, text in pairs:
        bare = _PREFIX.sub("", folded(name)).removeprefix("label")
        is_stated = is_ownership_key(name) and _resembles_third_party(text)
        if is_stated or (says_third_party(bare) and affirms(name, text)):
            return True
    return False


class LabelFault(NamedTuple):
    node: Node
    message: str
    correction: Mapping[str, str]
    """The labels to set, so that the node is untrusted and its owner has one vote."""


def label_faults(nodes: Collection[Node], others: Iterable[Node] = ()) -> Iterator[LabelFault]:
    """The `nodes` whose labels would give one owner a second vote, or that seem to be a third party's but count as
    trusted. The spellings of `others` are taken to be right."""
    spellings: dict[str, str] = {}
    for node in (*others, *nodes):
        if node.is_third_party and (owner := node.labels.get(OWNER_LABEL)):
            spellings.setdefault(folded(owner), owner)
    for node in nodes:
        if fault := _label_fault(node, spellings):
            yield fault


def _label_fault(node: Node, spellings: dict[str, str]) -> LabelFault | None:
    if node.ownership is not None and not node.is_third_party:
        return None
    if node.is_third_party and (owner := node.labels.get(OWNER_LABEL)):
        if (known := spellings[folded(owner)]) == owner:
            return None
        message = f"{OWNER_LABEL} {owner!r} would be another owner than {known!r}: use one spelling"
        return LabelFault(node, message, {OWNER_LABEL: known})
    for name, value in node.labels.items():
        if resembles(name, OWNER_LABEL) and affirms(name, value):
            message = f"the label for a node's owner is {OWNER_LABEL}, not {name}"
            return LabelFault(node, message, {OWNER_LABEL: spellings.setdefault(folded(value), value)})
        if not node.is_third_party and is_ownership_key(name) and _resembles_third_party(value):
            message = f"the label {name} does not state whose node it is: set the field ownership"
            return LabelFault(node, message, IN_DOUBT)
    return None
