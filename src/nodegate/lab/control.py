"""The lab's control API: list, add and remove nodes, and inject faults, over HTTP.

It listens on the loopback only and has no authentication, since a lab holds nothing of value. Requests that a
browser could send cross-site are refused (a non-loopback Host, or a body that is not JSON).
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final

from aiohttp import web

from nodegate.errors import BadDocument, NodegateError, Refused
from nodegate.lab.faults import FaultName, parse_fault
from nodegate.lab.lab import KINDS, Lab
from nodegate.lab.loopback import LOOPBACK, LoopbackServer

DEFAULT_PORT: Final = 14279
"""Just below the ports that IRI nodes and gateways commonly use."""
_NODE_NAME: Final = re.compile(r"([A-Za-z0-9][A-Za-z0-9._-]{0,62})?")
_MAX_BODY_BYTES: Final = 64 * 1024
_LAB: Final = web.AppKey("lab", Lab)


class Control(LoopbackServer):
    bind_error = f"cannot listen on {LOOPBACK}:{{port}}: {{why}}; choose another --control port"

    def __init__(self, lab: Lab) -> None:
        super().__init__()
        self._lab = lab

    def _runner(self) -> web.AppRunner:
        return web.AppRunner(_application(self._lab), access_log=None)


def ready_document(lab: Lab, control: str) -> Mapping[str, object]:
    return {
        "nodes": [{"id": node.id, "url": node.url, "kind": node.kind} for node in lab.nodes],
        "control": control,
    }


def _application(lab: Lab) -> web.Application:
    app = web.Application(middlewares=[_middleware], client_max_size=_MAX_BODY_BYTES)
    app[_LAB] = lab
    app.router.add_get("/faults", _faults)
    app.router.add_get("/nodes", _nodes)
    app.router.add_post("/nodes", _add)
    app.router.add_get("/nodes/{id}", _node)
    app.router.add_delete("/nodes/{id}", _remove)
    app.router.add_put("/nodes/{id}/fault", _fault)
    app.router.add_delete("/nodes/{id}/fault", _heal)
    return app


@web.middleware
async def _middleware(request: web.Request, handler: Any) -> web.StreamResponse:
    """Refuse cross-site requests, and return errors as JSON."""
    try:
        host = request.host.rpartition(":")[0] or request.host
        if host not in {LOOPBACK, "localhost"}:
            raise Refused(f"the lab only serves host {LOOPBACK}, not {request.host!r}")
        if request.method in {"PUT", "POST"} and request.content_type != "application/json":
            raise Refused("send application/json")
        response: web.StreamResponse = await handler(request)
        return response
    except NodegateError as error:
        document: dict[str, Any] = {"code": error.code, "message": str(error)}
        if isinstance(error, BadDocument):
            document["faults"] = [{"key": fault.key, "message": fault.message} for fault in error.faults]
        return web.json_response({"error": document}, status=error.code)
    except web.HTTPException as error:
        document = {"code": error.status, "message": error.reason}
        return web.json_response({"error": document}, status=error.status)


async def _read_json(request: web.Request) -> Any:
    try:
        return json.loads(await request.read())
    except ValueError as error:
        raise BadDocument.at("request", "not a JSON document") from error


async def _faults(request: web.Request) -> web.Response:
    return web.json_response({"faults": {name.value: name.description for name in FaultName}})


async def _nodes(request: web.Request) -> web.Response:
    return web.json_response({"nodes": [node.document() for node in request.app[_LAB].nodes]})


async def _node(request: web.Request) -> web.Response:
    return web.json_response(request.app[_LAB].node(request.match_info["id"]).document())


async def _add(request: web.Request) -> web.Response:
    data = await _read_json(request)
    kind = data.get("kind", "iri") if isinstance(data, dict) else None
    name = data.get("name", "") if isinstance(data, dict) else None
    if kind not in KINDS or set(data) - {"kind", "name", "habit"} or not _NODE_NAME.fullmatch(str(name)):
        message = f'send {{"kind": KIND}} with a kind of {", ".join(KINDS)}; "name" and "habit" are optional'
        raise BadDocument.at("request", message, key="kind")
    node = await request.app[_LAB].add(kind, name=str(name), habit=str(data.get("habit", "")))
    return web.json_response(node.document(), status=201)


async def _remove(request: web.Request) -> web.Response:
    await request.app[_LAB].remove(request.match_info["id"])
    return web.Response(status=204)


async def _fault(request: web.Request) -> web.Response:
    lab = request.app[_LAB]
    name = request.match_info["id"]
    lab.node(name)
    await lab.fault(name, parse_fault(await _read_json(request), file="request"))
    return web.json_response(lab.node(name).document())


async def _heal(request: web.Request) -> web.Response:
    lab = request.app[_LAB]
    name = request.match_info["id"]
    await lab.heal(name)
    return web.json_response(lab.node(name).document())
