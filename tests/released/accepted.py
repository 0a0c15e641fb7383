"""Accepted differences from the verdicts that releases gave with a stored policy: by release, regular expressions with their reasons.

A difference belongs here only if the old behaviour was a wrong result or a security hole, or if no client can depend on it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

OF_ALL_RELEASES = {
    r"^(beacon|bitcoin), .*, from 10\.0\.0\.1: .* was allow.*, is \d+ method-restricted$": (
        "Security: behind a TCP proxy, every client has a private address."
    ),
}

VERDICTS = {
    "0.3.0": {
        r"^beacon, shipped, from 192\.0\.2\.1: POST /eth/v./validator/.* is 403 method-restricted$": (
            "Security: anybody could set fee recipients."
        ),
        r"^beacon, (?!all denied|copy).*/data_column_sidecars/.* was 403 method-denied": (
            "A new read, which only the catch-all for debug routes had matched."
        ),
        r'("ownTracer"|"muxTracer", "tracerConfig": \{"\{).* is 200 arg-value$': (
            "Security: geth runs an unknown tracer name as JavaScript, also inside muxTracer."
        ),
        r"^evm, trace timeout, .* was 200 arg-value, is allow$": (
            "Wrong result: a `max` for the timeout refused every duration."
        ),
    },
    "0.4.0": {
        r"^beacon, validator_writes denied, .*(_and_proofs|proposer_preferences) .* is 403 method-denied$": (
            "0.3.0 denied these routes too. Where two releases disagree about a denial, it holds."
        ),
        r'("timeout": "(120s|1h)"|"stylusTracer").* was 200 arg-value': "Served again, as in 0.3.0.",
        r"apikey=for-the-node : was 401 key-unknown": "A node's own key is forwarded again, as in 0.3.0.",
        r'^evm, tracer pattern, .*"ownTracer".* is allow$': "Served again, as in 0.3.0.",
    },
}


def unexplained(differences: Sequence[str], patterns: Collection[str]) -> list[str]:
    """The differences that match no pattern, and the patterns that match no difference."""
    unmatched = [line for line in differences if not any(re.search(each, line) for each in patterns)]
    unused = [each for each in patterns if not any(re.search(each, line) for line in differences)]
    return [*unmatched, *(f"accepted, but no longer different: {each}" for each in unused)]
