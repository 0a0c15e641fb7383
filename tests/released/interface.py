"""What the user docs promise, one line for each promise: see `test_interface.py`.

A line either offers something ("setting probe interval"), or states a requirement ("command nodegate why asks for
argument 1"). What was offered before may not ask for more later.
"""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import fields
from importlib import import_module
from importlib.metadata import entry_points
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

from pydantic import AliasChoices, BaseModel
from pydantic.fields import FieldInfo
from typer.main import get_command

import nodegate
from nodegate import errors
from nodegate.cli import COMMANDS, application, load
from nodegate.cli.shared.help import choices_of, value_types
from nodegate.haproxy.config.frontend import log_format
from nodegate.model.access_line import VERDICTS, AccessLine
from nodegate.monitoring.telemetry.events import Kind
from nodegate.policy.values import Policy
from nodegate.settings.alerts import ALERT_EVENTS, SIGNALS
from nodegate.settings.sections import Settings
from nodegate.web.api.app import create_app
from support.daemon.daemon_double import DaemonDouble

ASKS = " asks for "
ROOT = Path(nodegate.__file__).parents[2]
DOCS = ROOT / "docs"
RECORD = Path(__file__).with_name("interface")
"""The folder with the one record of the interface."""
PYTHON = (
    ("nodegate.lab.process", "LabProcess"),
    ("nodegate.model", "Responses"),
    ("nodegate.monitoring.alerting.channels", "Channel"),
    ("nodegate.monitoring.alerting.notices", "Document"),
    ("nodegate.ports", "Adapter"),
    ("nodegate.ports", "BlockReader"),
)
"""Names that the user docs offer in their text, or that the last release's examples import. Those that their code imports are found there."""


def interface() -> set[str]:
    """All lines of the nodegate that is imported here, whether the user docs show them or not."""
    return {*with_a_reference(), *exit_codes(), *log_fields(), *python()}


def documented_interface() -> list[str]:
    """The lines that the user docs show."""
    in_python = set(re.findall(r"\w+", " ".join((_documented_python(), *map(" ".join, PYTHON)))))
    in_guide = set(re.findall(r"`(\w+)`", (DOCS / "guides/monitoring.md").read_text("utf-8")))
    shown = set(with_a_reference())
    for lines, known in (((*exit_codes(), *python()), in_python), (log_fields(), in_guide)):
        for line in lines:
            name = re.sub(f"^(error|log field|python) |(: |{ASKS}).*", "", line)
            if known.issuperset(re.findall(r"\w+", name)):
                shown.add(line)
    return sorted(shown)


def with_a_reference() -> Iterator[str]:
    """The parts that a generated reference, the OpenAPI document or the chart's values describe completely."""
    for part in (commands, settings, words, api, metrics, policy_keys, chart_values):
        yield from part()


def _documented_python() -> str:
    """The example plug-ins with their READMEs, and the Python blocks of the user docs."""
    files = (*ROOT.glob("examples/*/src/*/*.py"), *ROOT.glob("examples/*/README.md"))
    pages = (page for folder in ("guides", "reference", "tools") for page in (DOCS / folder).glob("*.md"))
    manual = "".join(page.read_text("utf-8") for page in pages)
    blocks = re.findall(r"```python(.*?)```", manual, re.DOTALL)
    return "\n".join((*(file.read_text("utf-8") for file in files), *blocks))


def commands() -> Iterator[str]:
    """Commands, their arguments in order, options, and what those take."""
    yield from _options("nodegate", get_command(application()))
    for name in COMMANDS:
        yield from _command(f"nodegate {name}", load(name))


def _command(path: str, command: Any) -> Iterator[str]:
    yield f"command {path}"
    yield from _options(path, command)
    arguments = [item for item in command.params if item.param_type_name == "argument"]
    for place, argument in enumerate(arguments, 1):
        yield f"command {path} argument {place}"
        if argument.required:
            yield f"command {path}{ASKS}argument {place}"
    for name, inner in getattr(command, "commands", {}).items():
        yield from _command(f"{path} {name}", inner)


def _options(path: str, command: Any) -> Iterator[str]:
    types = value_types(command)
    for option in command.params:
        if option.param_type_name != "option":
            continue
        takes = "" if option.is_flag else " VALUE"
        yield from (f"command {path} {name}{takes}" for name in (*option.opts, *option.secondary_opts))
        words = choices_of(types.get(option.name))
        yield from (f"command {path} {option.opts[0]} {word}" for word in words)
        for variable in [option.envvar] if isinstance(option.envvar, str) else option.envvar or ():
            yield f"variable {variable}: {path} {option.opts[0]}"
        if option.required:
            yield f"command {path}{ASKS}{option.opts[0]}"


def exit_codes() -> Iterator[str]:
    """What the command line ends with for each class of error; the admin API's status beside it."""
    for name, error in inspect.getmembers(errors, inspect.isclass):
        if issubclass(error, errors.NodegateError):
            yield f"error {name}: exit code {error.exit_code}, status {error.code}"


def settings() -> Iterator[str]:
    """Keys of nodegate.toml, under every name that is taken, and the words that they allow."""
    yield from _section("setting", Settings)


def _section(path: str, model: type[BaseModel]) -> Iterator[str]:
    for name, field in model.model_fields.items():
        names = _aliases(field) if field.alias else [name, *_aliases(field)]  # `class_` is written `class`
        for known in names:
            yield f"{path} {known}"
        if field.is_required():
            yield f"{path}{ASKS}{name}"
        for part in _parts(field.annotation):
            if isinstance(part, type) and issubclass(part, BaseModel):
                yield from _section(f"{path} {names[0]}", part)
            elif get_origin(part) is Literal:
                yield from (f"{path} {names[0]} = {word}" for word in get_args(part))


def _aliases(field: FieldInfo) -> list[str]:
    alias = field.validation_alias
    return [str(one) for one in (alias.choices if isinstance(alias, AliasChoices) else [alias]) if one]


def _parts(annotation: Any) -> Iterator[Any]:
    """The annotation and all that it is made of."""
    yield annotation
    if get_origin(annotation) is not Literal:
        for part in get_args(annotation):
            yield from _parts(part)


def policy_keys() -> Iterator[str]:
    """Keys of a policy document, and the values that they allow."""
    yield "policy"
    yield from _section("policy", Policy)


def log_fields() -> Iterator[str]:
    """Fields of the access log, the JSON types of those in every line, and the values of `verdict`."""
    derived = {"at", "moved"}
    yield from (
        f"log field {each.name.rstrip('_')}" for each in fields(AccessLine) if each.name not in derived
    )
    call = {name: json.dumps(value) for name, value in json.loads(f"{{{log_format.UNKNOWN_CALL}}}").items()}
    for name, value in (log_format.FIELDS | call).items():
        if name:
            json_type = "string" if value.startswith('"') else "number"
            yield f"log field {name}: {json_type}"
    yield from (f"log field verdict = {verdict}" for verdict in VERDICTS)


def chart_values() -> Iterator[str]:
    """Values of the Helm chart, as its schema has them."""
    schema = json.loads((ROOT / "deploy/chart/values.schema.json").read_text("utf-8"))
    yield "chart value"
    yield from _shape("chart value", schema, schema, sent=True)


def words() -> Iterator[str]:
    """Names that stand in settings and in what programs get: kinds of nodes and events, signals of alert rules."""
    yield from (f"kind of node {found.name}" for found in entry_points(group="nodegate.protocols"))
    for found in entry_points(group="nodegate.alert_channels"):
        yield f"setting alerts channels kind = {found.name}"
    yield from (f"event {kind.value}" for kind in Kind)
    yield from (f"signal {name}" for name in (*SIGNALS, *ALERT_EVENTS))


def api() -> Iterator[str]:
    """Routes of the admin API, their parameters, and every field of what is sent and answered."""
    schema = create_app(DaemonDouble().context()).openapi()
    for path, operations in schema["paths"].items():
        for method, operation in operations.items():
            route = f"{method.upper()} {re.sub('{.*?}', '*', path)}"
            yield f"api {route}"
            for item in operation.get("parameters", ()):
                if item["in"] != "path":
                    yield f"api {route} {item['in']} {item['name']}"
                    if item.get("required"):
                        yield f"api {route}{ASKS}{item['in']} {item['name']}"
            yield from _fields(f"api {route} body", operation.get("requestBody", {}), schema, sent=True)
            for status, answer in operation["responses"].items():
                if status < "300":
                    yield f"api {route} {status}"
                    yield from _fields(f"api {route} answer", answer, schema, sent=False)


def _fields(path: str, body: Mapping[str, Any], schema: Mapping[str, Any], *, sent: bool) -> Iterator[str]:
    for content in body.get("content", {}).values():
        yield path
        yield from _shape(path, content.get("schema", {}), schema, sent=sent)


def _shape(path: str, shape: Mapping[str, Any], schema: Mapping[str, Any], *, sent: bool) -> Iterator[str]:
    if "$ref" in shape:
        shape = schema["components"]["schemas"][shape["$ref"].rpartition("/")[2]]
    for branch in shape.get("anyOf", ()):
        yield from _shape(path, branch, schema, sent=sent)
    for name, field in shape.get("properties", {}).items():
        yield f"{path} {name}"
        if sent and name in shape.get("required", ()):
            yield f"{path}{ASKS}{name}"
        yield from _shape(f"{path} {name}", field, schema, sent=sent)
    for inner in (shape.get("items"), shape.get("additionalProperties")):
        if isinstance(inner, Mapping):
            yield from _shape(f"{path} *", inner, schema, sent=sent)
    if sent:
        yield from (f"{path} = {word}" for word in shape.get("enum", ()))


def metrics() -> Iterator[str]:
    """Metrics with type and labels, as the documentation has them, which is held to what is served."""
    rows = re.findall(
        r"^\| `(nodegate_\w+)` \| (\w+) \| ([^|]*)\|",
        (DOCS / "reference/metrics.md").read_text("utf-8"),
        re.MULTILINE,
    )
    for name, kind, labels in rows:
        yield f"metric {name} {kind}"
        yield from (f"metric {name} {{{label}}}" for label in re.findall(r"`(\w+)`", labels))


def python() -> Iterator[str]:
    """What the documented classes can be called with, and what they have."""
    imports = re.findall(r"^from (nodegate[\w.]*) import (.+)", _documented_python(), re.MULTILINE)
    for module, name in {
        *PYTHON,
        *((module, name) for module, names in imports for name in names.split(", ")),
    }:
        place = f"{module}:{name}"
        found = getattr(import_module(module), name)
        yield f"python {place}"
        is_contract = getattr(found, "_is_protocol", False)
        if inspect.isclass(found) and not is_contract and not issubclass(found, Exception):
            yield from _signature(f"python {place}", found)
        for attribute in sorted({*vars(found), *getattr(found, "__annotations__", {})}):
            if attribute.startswith("_"):
                continue
            yield f"python {place} .{attribute}"
            if is_contract:  # others wrote classes that have these and no more
                yield f"python {place}{ASKS}.{attribute}"
            elif inspect.isfunction(vars(found).get(attribute)):
                yield from _signature(f"python {place} .{attribute}", vars(found)[attribute])


def _signature(path: str, function: Any) -> Iterator[str]:
    for parameter in inspect.signature(function).parameters.values():
        if parameter.name != "self":
            yield f"{path} ({parameter.name})"
            variadic = parameter.kind in {parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD}
            if parameter.default is parameter.empty and not variadic:
                yield f"{path}{ASKS}({parameter.name})"
