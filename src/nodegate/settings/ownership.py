"""Recognises whether a node is a third party's, and who owns it, in the many ways that people write this. Pure.

A node is trusted unless something marks it as a third party's. A misspelt marker must therefore not be ignored: in
doubt, the node is treated as untrusted."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from nodegate.base.text.redaction import without_login
from nodegate.base.text.spelling import FALSE_WORDS, folded, resembles, says_no, says_third_party, words_of
from nodegate.model import OWNER_LABEL, Node, Ownership
from nodegate.settings.labels import FIELD_PREFIX

IN_DOUBT = {"ownership": Ownership.THIRD_PARTY.value}
"""The label that nodegate adds to a node that may be a third party's, so that the node is not trusted.
`nodegate status` then asks the operator to set the node's field `ownership`, which overrides the label."""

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
    """Whether the free text in a field named `ownership` may mean a third party. False for names of teams and
    contracts, which operators' inventories of their own machines often have in that field."""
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
    """Whether the value `text` of the field `name` may mean "yes". False for any form of "no", and for a number under a
    plural name, such as `volunteers=3`."""
    word = text.strip().casefold()
    is_count = folded(name).endswith("s") and word.isdecimal()
    return not (says_no(text) or word in FALSE_WORDS or word == "n/a" or is_count)


def _resembles_third_party(text: str) -> bool:
    return says_third_party(text) or resembles(text, "thirdparty") or resembles(text, "volunteer")


def states_ownership(keys: Collection[str]) -> bool:
    """Whether a discovered service explicitly says whose node it is, by setting its ownership or its volunteer owner.
    `keys` are the names of its nodegate-specific labels or metadata, without the nodegate prefix."""
    return "ownership" in keys or FIELD_PREFIX + OWNER_LABEL in keys


def marks_third_party(pairs: Iterable[tuple[str, str]]) -> bool:
    """Whether a discovered service's labels, metadata or tags (name-value `pairs`) say that it is a third party's, even
    without nodegate's own key names. Other programs use the name `ownership` too, so a team's name as its value does
    not count."""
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
    """The labels that repair the node's mistaken ones. With them, the node is untrusted, and all its owner's nodes
    share one vote."""


def label_faults(nodes: Collection[Node], others: Iterable[Node] = ()) -> Iterator[LabelFault]:
    """Find mistakes in the ownership labels of `nodes`.

    One mistake is a different spelling of a known owner's name, which would give that owner a second vote. The
    spellings in `others` count as correct. The other mistake is a wrong label name, which would leave a third party's
    node trusted."""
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
