"""Removes peers from HORNET's peering.json: `python3 -c SOURCE FILE IDENTITY…`.

Runs as the node's user, while the node is stopped."""

import json
import os
import sys

path = sys.argv[1]
identities = sys.argv[2:]
if os.path.exists(path):
    with open(path, encoding="utf-8") as file:
        document = json.load(file)
    # HORNET writes JSON keys in lower case, but reads them case-insensitively.
    document["peers"] = [
        peer
        for peer in document.get("peers") or []
        if not any(
            key.lower() == "multiaddress" and value.rpartition("/")[2] in identities
            for key, value in peer.items()
        )
    ]
    with open(f"{path}.new", "w", encoding="utf-8") as file:
        os.fchmod(file.fileno(), os.stat(path).st_mode)
        json.dump(document, file, indent=2)
        file.flush()
        os.fsync(file.fileno())
    os.replace(f"{path}.new", path)
