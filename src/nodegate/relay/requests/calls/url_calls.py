"""Serves a call in a URL, such as `GET /block?height=5`. The relay converts it to JSON-RPC and sends it back to
HAProxy, where it is validated, charged, cached and retried like any other call."""

from __future__ import annotations

from http import HTTPStatus

from nodegate.errors import Malformed
from nodegate.haproxy.contract.url_calls import method_of, refusal_for, to_json_rpc
from nodegate.relay.jsonrpc import is_error
from nodegate.relay.requests.messages.parsed import ParsedRequest
from nodegate.relay.requests.sending.sender import Sender
from nodegate.relay.requests.sending.validation import Validator


async def handle_url_call(validator: Validator, sender: Sender, request: ParsedRequest) -> None:
    target = sender.request.raw_path
    arguments = validator.url_arguments(sender.request, method_of(target))
    try:
        call = to_json_rpc(target, arguments)
    except Malformed as error:
        return await sender.forward(request.decision.refused(refusal_for(error)), b"")
    sender.target = "/"
    with await sender.send(call) as response:
        # A client that puts its call into the URL expects a JSON-RPC error to have HTTP status 500.
        if response.status == HTTPStatus.OK and response.rest is None and is_error(response.body):
            response.status = HTTPStatus.INTERNAL_SERVER_ERROR
        return await sender.relay(response)
