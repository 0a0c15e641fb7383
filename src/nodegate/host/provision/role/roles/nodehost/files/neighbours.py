"""Merges the fleet file's neighbours with those added on the host, in the node's environment file."""

from __future__ import annotations

import re

from .facts import Item, differs, text_of
from .record import RECORD, Record

HEAD = "# Neighbours of the node, for `nodegate neighbours` to edit.\n"
SETTING = re.compile(r"^\s*(?:export\s+)?(?:IRI_)?NEIGHBORS\s*=\s*[\"']?([^\"'#\n]*).*\n?", re.MULTILINE)


def merge(wanted: Item, before: Record) -> set[str]:
    """Merge the fleet file's neighbours with those on the host, and store the resulting file content in `wanted`.

    Returns a set with the neighbours file's path if the node must reread it, else an empty set. Neighbours that were
    dropped from the fleet file are removed. Those added by `nodegate neighbours` stay; if they are in the node's main
    environment file, which is rewritten, they move to the neighbours file.
    """
    rule = wanted["neighbours"]
    item = next((item for item in wanted["files"] if rule and item["path"] == rule["file"]), None)
    if item is None:
        return set()
    text = text_of(rule["file"])
    now = listed(rule["file"])
    former = set()
    if not item["keep"]:
        former = set(before["neighbours"]) - set(rule["wanted"])
    after = [
        name for name in dict.fromkeys([*now, *listed(rule["beside"]), *rule["wanted"]]) if name not in former
    ]
    if after != now or not re.search(r"^NEIGHBORS=", text, re.MULTILINE):
        text = f'{SETTING.sub("", text) or HEAD}NEIGHBORS="{" ".join(after)}"\n'
        item["keep"] = False
    item["content"] = text
    # Restart the node if the last completed run had other neighbours, even if the file is up to date. An interrupted
    # run may have written the file without restarting the node.
    interrupted = text_of(RECORD) and not item["keep"] and set(before["neighbours"]) != set(rule["wanted"])
    if interrupted or differs(item):
        return {rule["file"]}
    return set()


def dropped_peers(wanted: Item) -> list[str]:
    """The ids of the peers on HORNET's installed command line that the fleet file has dropped or given a new address.

    They must be removed from peering.json, into which HORNET copies these peers at startup without ever updating them.
    """
    rule = wanted["neighbours"]
    if rule.get("peers") is None:
        return []
    named = ",".join(re.findall(r"--p2p\.peers=([^\s\"]+)", text_of(rule["unit"]))).split(",")
    return sorted({address.rpartition("/")[2] for address in set(named) - set(rule["peers"]) if address})


def listed(path: str) -> list[str]:
    """The neighbours in an environment file."""
    return [word for value in SETTING.findall(text_of(path)) for word in re.split(r"[,\s]+", value) if word]
