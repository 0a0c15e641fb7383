"""Kind `http`: any HTTP service, health-checked by the status and body of one response.

Options: `path` (default: the URL's own) is appended to the path of the node's URL and may carry a query;
`method` (default GET); `expect_status` (default "200-299") has statuses and ranges such as "200,204,300-399";
`expect_body` is a string that the body must contain. Redirects are not followed: list the status if one is expected."""

from __future__ import annotations

import re
from collections.abc import Mapping

from nodegate.errors import Malformed
from nodegate.kinds.adapter import Conversation, KindAdapter, OptionValidator, ProbeResult, must_be
from nodegate.kinds.fields import quote
from nodegate.model import Criteria, Node, Question, Reading, Scalar, Traffic
from nodegate.ports import Conventions

METHODS = ("GET", "HEAD", "OPTIONS", "POST")
DEFAULT_STATUS = "200-299"

_RANGE = re.compile(r"([1-5]\d\d)(?:-([1-5]\d\d))?")
_PATH = re.compile(r"/[!\"$-~]*")


def parse_statuses(value: Scalar) -> tuple[range, ...]:
    """Parse `200`, `"200,204"` or `"200-299,404"` into ranges. Raises Malformed."""
    if isinstance(value, bool):
        raise Malformed("write a status, not a boolean")
    ranges = []
    for part in str(value).split(","):
        match = _RANGE.fullmatch(part.strip())
        statuses = range(0)
        if match:
            statuses = range(int(match.group(1)), int(match.group(2) or match.group(1)) + 1)
        if not statuses:
            raise Malformed(f'{part.strip()!r} is not a status or a range such as "200-299"')
        ranges.append(statuses)
    return tuple(ranges)


def _validate_statuses(value: Scalar) -> str | None:
    try:
        parse_statuses(value)
    except Malformed as error:
        return str(error)
    return None


class Http(KindAdapter):
    kind = "http"
    # No methods are declared as safe to retry: a plain service has only HTTP methods, and HAProxy knows which of those
    # are idempotent.
    traffic = Traffic(responses=None)
    # A service reports nothing comparable about itself, so there are no default criteria.
    criteria = Criteria()

    conventions = Conventions(label="any HTTP service", peers="an HTTP service has no peers")

    _options: Mapping[str, OptionValidator] = {
        "path": must_be("a path such as /health", lambda value: _PATH.fullmatch(str(value))),
        "method": must_be(f"one of {', '.join(METHODS)}", lambda value: value in METHODS),
        "expect_status": _validate_statuses,
        "expect_body": must_be("the text to look for", lambda value: isinstance(value, str) and value),
    }

    def faults(self, node: Node) -> tuple[str, ...]:
        """Return an error message for each invalid option of the node, including an `expect_body` with the method
        HEAD."""
        found = super().faults(node)
        if node.options.get("method") == "HEAD" and "expect_body" in node.options:
            found += ("expect_body: a response to HEAD has no body; use method GET",)
        return found

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        """Send one request. The reading's `note` explains an unexpected response."""
        (response,) = yield (
            Question(
                method=str(node.options.get("method", "GET")),
                path=str(node.options.get("path", "")),
                headers={"Accept": "*/*"},
            ),
        )
        expected_status = node.options.get("expect_status", DEFAULT_STATUS)
        if not any(response.status in allowed for allowed in parse_statuses(expected_status)):
            redirect = f" (redirect to {quote(response.location)})" if response.location else ""
            return ProbeResult(
                Reading(
                    expected=False, note=f"status {response.status}{redirect}, expected {expected_status}"
                )
            )
        expected_body = str(node.options.get("expect_body", ""))
        if expected_body.encode() not in response.body:
            return ProbeResult(
                Reading(expected=False, note=f"the body does not contain {quote(expected_body)}")
            )
        return ProbeResult(Reading())
