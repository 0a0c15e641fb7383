"""Generates the manual's reference pages from the code; run by `make format`.

Links in docstrings are relative to docs/, so that they do not depend on where a page is.
"""

from __future__ import annotations

import ast
import inspect
import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from decimal import Decimal
from enum import Enum
from importlib import resources
from itertools import pairwise
from pathlib import Path
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from pydantic import JsonValue
from pydantic.fields import FieldInfo
from typer.main import get_command

from nodegate import cli
from nodegate.cli.shared.help import choices_of, value_types
from nodegate.haproxy.config import firewall
from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.providers.quotas import PERMANENT_RULES
from nodegate.haproxy.contract import errors
from nodegate.haproxy.contract.errors import BLOCK_UNAVAILABLE
from nodegate.host.neighbours import exporter
from nodegate.host.sockets import gauge
from nodegate.model.refusals import INTERNAL_ERROR
from nodegate.monitoring.telemetry import catalog
from nodegate.monitoring.telemetry.events import Kind
from nodegate.policy import patterns, reasons
from nodegate.policy.values import ArgRule, Method, Policy, Price, Rate
from nodegate.settings.changes import SettingChange
from nodegate.settings.checks import Section, section_in
from nodegate.settings.sections import Settings
from nodegate.web.api.app import create_app

REFERENCE = Path(__file__).parents[1] / "docs" / "reference"

Blocks = Iterator[str]
"""Headings, paragraphs and tables in Markdown."""


def table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    cells = ([" ".join(str(cell).split()).replace("|", r"\|") for cell in row] for row in (columns, *rows))
    header, *lines = (f"| {' | '.join(row)} |" for row in cells)
    return "\n".join([header, "|" + "---|" * len(columns), *lines])


def code(words: Iterable[object]) -> str:
    return ", ".join(f"`{word}`" for word in words)


def linked(docstring: str) -> str:
    """A docstring with its links made relative to docs/reference."""
    return re.sub(r"\]\((?=[\w/-]+\.md)", "](../", docstring).replace("](../reference/", "](")


def escaped(text: str) -> str:
    """Plain text as Markdown; only its `code` spans keep their meaning."""
    parts = text.split("`")
    parts[::2] = (re.sub(r"[*\[]|(?<!\w)_", r"\\\g<0>", part).replace("<", "&lt;") for part in parts[::2])
    return "`".join(parts)


def attribute_docs(cls: type) -> dict[str, str]:
    """The docstring below each attribute of a class and of its bases, which Python itself discards."""
    found: dict[str, str] = defaultdict(str)
    for base in reversed(cls.__mro__):
        if base.__module__.startswith("nodegate."):
            for statement, following in pairwise(ast.parse(inspect.getsource(base)).body[0].body):
                match statement, following:
                    case (
                        ast.AnnAssign(target=ast.Name(name)) | ast.Assign(targets=[ast.Name(name)]),
                        ast.Expr(ast.Constant(text)),
                    ):
                        found[name] = linked(text)
    return found


# Settings and policy keys


def sections(model: type[Section] = Settings, above: str = "") -> dict[str, type[Section]]:
    """The model of each TOML table below `model`, by its header: `[pools.NAME]`, `[[nodes]]`."""
    found: dict[str, type[Section]] = {}
    for name, field in model.model_fields.items():
        # These need no section: a rate is written as a string, and `unlisted` has the keys of a method.
        if (inner := section_in(field)) and inner is not Rate and name != "unlisted":
            form = get_origin(field.annotation)
            path = f"{above}{name}.NAME" if form is Mapping else f"{above}{name}"
            found[f"[[{path}]]" if form is tuple else f"[{path}]"] = inner
            found |= sections(inner, f"{path}.")
    return found


def keys(
    model: type[Section], note: Callable[[str], str] = lambda key: "", without: Set[str] = frozenset()
) -> Blocks:
    """The description of a TOML table, and its keys. `note` returns an addition to a key's description."""
    yield linked(inspect.getdoc(model) or "")
    yield key_table(model, model.model_fields.keys() - without, note)


def key_table(model: type[Section], names: Set[str], note: Callable[[str], str] = lambda key: "") -> str:
    docs = attribute_docs(model)
    return table(
        ("Key", "Type", "Default", "Description"),
        (
            (
                f"`{field.alias or name}`",
                _type(field),
                _default(field),
                docs[name] and docs[name] + note(name),
            )
            for name, field in model.model_fields.items()
            if name in names and (docs[name] or section_in(field) is None)
        ),
    )


_TYPE_NAMES = {
    bool: "boolean", int: "integer", float: "number", Decimal: "number", Path: "path",
    dict: "table", Mapping: "table", Method: "table", Price: "integer or table", Rate: "string or list",
}  # fmt: skip


def _type_name(annotation: Any) -> str:
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if annotation is JsonValue:
        return "value"
    if origin is Annotated:
        return _type_name(arguments[0])
    if origin is Literal:
        return code(json.dumps(word).strip('"') for word in arguments)
    if origin in {Union, UnionType}:
        return " or ".join(_type_name(each) for each in arguments if each is not NoneType)
    if origin is tuple:
        item = _type_name(arguments[0])
        return f"list of {item}" if "`" in item else f"list of {item}s"
    return _TYPE_NAMES.get(origin or annotation, "string")


def _type(field: FieldInfo) -> str:
    bounds = {
        name: getattr(each, name)
        for each in field.metadata
        for name in ("gt", "ge", "le")
        if hasattr(each, name)
    }
    if bounds.keys() == {"ge", "le"}:
        return f"{_type_name(field.annotation)}, {_number(bounds['ge'])} to {_number(bounds['le'])}"
    signs = {"gt": ">", "ge": "≥", "le": "≤"}
    return ", ".join(
        [_type_name(field.annotation), *(f"{signs[name]} {_number(n)}" for name, n in bounds.items())]
    )


def _number(value: int | float) -> str:
    return {2**53: "2^53", -(2**53): "-2^53"}.get(value, f"{value:,}")


def _default(field: FieldInfo) -> str:
    """The default value in TOML syntax."""
    if field.is_required():
        return "required"
    value = field.get_default(call_default_factory=True)
    value = value.base if isinstance(value, Price) else value
    if value is None or isinstance(value, Section):
        return "unset"
    return f"`{json.dumps(int(value) if isinstance(value, float) and value.is_integer() else value)}`"


def _restart_note(header: str) -> Callable[[str], str]:
    path = header.strip("[]")
    return lambda key: " Needs a restart." if SettingChange(f"{path}.{key}", "").needs_restart else ""


def settings() -> Blocks:
    yield (
        "All keys of `nodegate.toml`, by table. [Configuration file](configuration.md) explains the format, environment "
        "variables and reloading. A changed key takes effect with `nodegate reload`, unless it needs a restart."
    )
    for header, model in sections().items():
        yield f"## `{header}`"
        if SettingChange(header.strip("[]"), "").needs_restart:
            yield from keys(model)
            yield "A change to any key of this table needs a restart."
        else:
            yield from keys(model, _restart_note(header))


AUTHORS_TABLES = ("[chain", "[monotonic]", "[methods.NAME.fill]", "[methods.NAME.partial]")
"""The beginnings of the headers of the policy's tables that only state facts about a chain's API."""

AUTHORS_KEYS = {
    "[head]": "url_calls basic_auth sized_responses",
    "[body]": "named_params jsonrpc_1",
    "[methods.NAME]": """
        part_of transaction_hash transaction_result transaction_lookup null_is_missing nonce small changes_in_epoch height
        hash block state blocks epoch_length receipts blobs search_height variant params without_pow token not_found
        compare_heads history since live state_index oldest_first registrations unsubscribe once""",
}
"""The keys of that sort in the other tables."""


def policy_keys() -> Blocks:
    yield (
        "All keys of a policy document, by table. [How the firewall works](../concepts/firewall.md) explains them, and "
        "the [firewall guide](../guides/firewall.md) shows how to apply a document. The defaults here are those of the "
        "keys. The shipped policies override many of them: `nodegate policy show --json` prints the active values."
    )
    yield "An operator's keys come first. Those [for authors of kinds](#keys-for-authors-of-kinds) follow."
    yield "## Top-level keys"
    yield from keys(Policy)
    tables = sections(Policy)
    facts = {header: set(names.split()) for header, names in AUTHORS_KEYS.items()}
    for header, model in tables.items():
        if not header.startswith(AUTHORS_TABLES):
            yield f"## `{header}`"
            yield from keys(model, without=facts.get(header, set()))
    yield "## Patterns"
    yield inspect.getdoc(patterns) or ""
    yield "## Keys for authors of kinds"
    yield (
        "These keys describe a chain's API. The shipped policies set them. You need them only to "
        "[add a chain](../guides/add-a-chain.md), or a method that they lack."
    )
    for header, model in tables.items():
        if header in facts:
            yield f"### More keys of `{header}`"
            yield key_table(model, facts[header])
        elif header.startswith(AUTHORS_TABLES):
            yield f"### `{header}`"
            yield from keys(model)


# Commands

MIN_COMMANDS_OF_COMMON_OPTION = 15
"""An option that at least this many commands have is described only once."""


def _with_subcommands(path: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield path, command
    for name, inner in getattr(command, "commands", {}).items():
        if not inner.hidden:
            yield from _with_subcommands(f"{path} {name}", inner)


def _parameter(parameter: Any, value_type: Any) -> tuple[str, str, str]:
    """The name, default and description of an argument or option."""
    if parameter.param_type_name == "argument":
        name = f"`{parameter.metavar}`"
    else:
        value = "" if parameter.is_flag else f" {parameter.metavar}"
        *others, last = sorted((*parameter.opts, *parameter.secondary_opts), key=lambda each: each[1] == "-")
        name = code([*others, last + (" VALUE" if "|" in value else value)])
    text = escaped(parameter.help or "")
    default = _parameter_default(parameter)
    if not default and (described := re.search(r" \(default: ([^()]+)\)", text)):
        text = text.replace(described[0], "")
        default = described[1]
    if text and (choices := choices_of(value_type)):
        text += f" Values: {code(choices)}."
    if text and parameter.envvar:
        text += f" Environment variable: `{parameter.envvar}`."
    return name, default, text


def _parameter_default(parameter: Any) -> str:
    value = parameter.default
    if parameter.required:
        return "required"
    if isinstance(parameter.show_default, str):
        return escaped(parameter.show_default)
    if not parameter.show_default or value is None or value is False or value in ("", (), []):
        return ""
    if isinstance(value, Enum):
        value = value.value
    return "on" if value is True else f"`{value:g}`" if isinstance(value, float) else f"`{value}`"


def _parameters(command: Any) -> list[tuple[str, str, str]]:
    visible = (each for each in command.params if not each.hidden)
    arguments_first = sorted(visible, key=lambda each: each.param_type_name != "argument")
    types = value_types(command)
    return [_parameter(each, types.get(each.name)) for each in arguments_first]


def _command(path: str, command: Any, common: Sequence[tuple[str, str, str]]) -> Blocks:
    yield f"{'#' * min(path.count(' ') + 2, 4)} `{path}`"
    for paragraph in inspect.cleandoc(command.help or "").split("\n\n"):
        yield escaped(" ".join(paragraph.split()))
    rows = _parameters(command)
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    usage = [path, *(["[OPTIONS]"] if len(rows) > len(arguments) else [])]
    usage += [each.metavar for each in arguments]
    if hasattr(command, "commands"):
        usage.append("[COMMAND]" if command.invoke_without_command else "COMMAND")
    yield f"```text\n{' '.join(usage)}\n```"
    if own := [row for row in rows if row not in common]:
        yield table(("Parameter", "Default", "Description"), own)
    if shared := [re.search(r"--[\w-]+", name)[0] for name, *rest in rows if (name, *rest) in common]:
        yield f"[Common options](#common-options): {code(shared)}."
    subcommands = getattr(command, "commands", {}).values()
    if command.epilog and not any(each.epilog for each in subcommands):  # a group repeats their examples
        yield f"```console\n{command.epilog.strip()}\n```"


def commands() -> Blocks:
    root = get_command(cli.application())
    groups = defaultdict(list)
    for name in cli.COMMANDS:
        group = root.commands[name].rich_help_panel
        groups[group if isinstance(group, str) else "Commands"] += _with_subcommands(
            f"nodegate {name}", cli.load(name)
        )
    uses = Counter(row for group in groups.values() for _, command in group for row in _parameters(command))
    common = [row for row, count in uses.items() if count >= MIN_COMMANDS_OF_COMMON_OPTION]
    yield (
        "Every command with its options, as `nodegate COMMAND --help` shows them. [Using the command line](command-line.md) "
        "covers exit codes, JSON output and remote gateways."
    )
    yield "## Common options"
    yield "Many commands take these options:"
    yield table(("Parameter", "Default", "Description"), common)
    yield "`nodegate` itself takes these, without a command:"
    yield table(("Option", "Description"), (row[::2] for row in _parameters(root)))
    for group, members in groups.items():
        yield f"## {group}"
        for path, command in members:
            yield from _command(path, command, common)


# Metrics, events, errors and the admin API


def metrics() -> Blocks:
    yield (
        "The admin address serves these metrics at `/metrics`, with the usual `process_*` metrics of the daemon, and "
        "HAProxy's own at `/metrics/haproxy`. See [Prometheus and Grafana](../guides/monitoring.md#prometheus-and-grafana) for the setup."
    )
    yield (
        "- Clients cannot create label values. Methods that the policy does not list are counted as `other`, or as "
        "`unlisted` if it allows them. No metric has clients as a label: `/api/v1/clients` lists them.\n"
        "- The counters of methods and rules are HAProxy's. They survive a reload, restart at zero with HAProxy, and are "
        "absent while it does not respond.\n"
        "- The metrics of a feature that is not in use are absent, as are those of WebSockets while the relay hangs."
    )
    for group, definitions in catalog.GROUPS.items():
        yield f"## {group}"
        yield table(
            ("Metric", "Type", "Labels", "Description"),
            ((f"`{name}`", each.type, code(each.labels), each.help) for name, each in definitions.items()),
        )
    yield "## Host tools"
    yield (
        "[`nodegate sockets`](../tools/diagnostics.md#detect-connection-leaks-with-sockets) and "
        "[`nodegate neighbours`](../tools/provision.md#iri-neighbours-and-hornet-peers) export these themselves. "
        "The names of the two counters end in `_total`. While a node is unreachable, its neighbours have no metrics."
    )
    described = {**gauge.METRICS, **exporter.METRICS}
    yield table(("Metric", "Description"), ((f"`{name}`", text) for name, text in described.items()))


def event_kinds() -> Blocks:
    docs = attribute_docs(Kind)
    yield "Every kind of event, with its usual severity."
    yield table(
        ("Kind", "Severity", "Description"), ((f"`{kind}`", kind.severity, docs[kind.name]) for kind in Kind)
    )


_EXAMPLE_MESSAGES = {
    "arg-missing": reasons.describe_any_of("findTransactions", ("addresses", "bundles")),
    "arg-forbidden": reasons.describe_arg("params[2]", ArgRule(forbidden=True)),
    "arg-value": reasons.describe_arg("depth", ArgRule(type="integer", min=1, max=3)),
    "range-size": reasons.describe_range("eth_getLogs", 10_000),
}
"""For the rules whose whole message depends on the policy."""


def _rpc_code(status: int) -> int:
    """The JSON-RPC code of an error that HAProxy generates."""
    return json.loads(errors.body(errors.Style.JSON_RPC, status, ""))["error"]["code"]


def _refusals() -> Iterator[tuple[str, list[tuple[str, object, int, int, str]]]]:
    """By heading: each rule with its HTTP status, its status and code for JSON-RPC, and its message."""
    validation = []
    for name, rule in reasons.RULES.items():
        text = (
            f"For example: {_EXAMPLE_MESSAGES[name]}" if rule.text == "{}" else rule.text.replace("{}", "…")
        )
        validation.append((name, rule.status, reasons.status_of(name, "jsonrpc"), rule.code, text))
    yield "Invalid or forbidden requests", validation

    limits = {name: each for name, each in reasons.GATEWAY_RESPONSES.items() if name not in reasons.RULES}
    yield (
        "Rate limits and quotas",
        [
            (name, each.status, each.status, _rpc_code(each.status), each.text)
            for name, each in limits.items()
        ],
    )

    failures = [
        (name, status, status, _rpc_code(status), errors.MESSAGES[status])
        for status, expression in error_responses.NODE_ERROR_RULES.items()
        for name in expression.rpartition("(")[2].rstrip(")]").split(",")
    ]
    failures += [(name, status, status, *rest) for name, (status, *rest) in errors.LARGE_BODY_ERRORS.items()]
    failures.append((errors.OPEN_REQUESTS_RULE, 429, 429, "none", errors.OPEN_REQUESTS_REASON))
    failures.append(
        (BLOCK_UNAVAILABLE, "", 200, INTERNAL_ERROR, "block … is not available yet, try again soon")
    )
    yield "Overload and node failures", failures

    yield (
        "Validator registrations",
        [
            (name, status, status, code, text.format("…"))
            for name, (status, code, text) in errors.REGISTRATION_ERRORS.items()
        ],
    )

    lua = resources.files(firewall).joinpath("provider_terms.lua").read_text("utf-8")
    statuses = dict.fromkeys(PERMANENT_RULES, 200) | {"provider-denied": 403}
    yield (
        "Provider limits",
        [
            (name, "", statuses.get(name, 429), int(number), re.sub(" $", " …", text))
            for name, number, text in re.findall(r'\["(provider-[a-z]+)"\] = \{ (-\d+), "(.*)" \}', lua)
        ],
    )


def error_codes() -> Blocks:
    yield (
        "Every rule by which the gateway refuses a request. *Ban* marks the refusals that count towards an "
        "[automatic ban](policy-keys.md#budget)."
    )
    for heading, rules in _refusals():
        yield f"### {heading}"
        rows = []
        for name, status, rpc_status, number, text in rules:
            key = reasons.RULES[name].key if name in reasons.RULES else ""
            message = escaped(text) + (f" (policy key `{key}`)" if key else "")
            ban = "yes" if name in reasons.BANNABLE_RULES else ""
            if name in reasons.MALFORMED_RULES:
                ban = "unless mostly valid"
            rows.append((f"`{name}`", status, f"{rpc_status}, {number}", ban, message))
        yield table(("Rule", "HTTP status", "JSON-RPC status and code", "Ban", "Message"), rows)


def api_routes() -> Blocks:
    # Only the schema is needed, so no route ever uses the context.
    schema = create_app(SimpleNamespace(settings=Settings(), role_of=None)).openapi()
    groups = defaultdict(list)
    for path, operations in schema["paths"].items():
        for method, operation in operations.items():
            text = f"**{operation['summary']}.** ".replace("?.", "?") + escaped(
                operation.get("description", "")
            )
            if query := [each["name"] for each in operation.get("parameters", ()) if each["in"] == "query"]:
                text += f" Query: {code(query)}."
            if name := re.search(r"schemas/([\w-]+)", json.dumps(operation.get("requestBody"))):
                text += f" Body: {code(schema['components']['schemas'][name[1]]['properties'])}."
            groups[operation["tags"][0]].append((f"`{method.upper()} {path}`", text))
    for tag, rows in groups.items():
        yield f"### {tag[0].upper()}{tag[1:]}"
        yield table(("Request", "Description"), rows)


PAGES: Mapping[str, tuple[str | None, str, Callable[[], Blocks]]] = {
    "settings.md": ("Settings", "settings", settings),
    "policy-keys.md": ("Policy keys", "policy/values.py", policy_keys),
    "commands.md": ("Commands", "cli", commands),
    "metrics.md": ("Metrics", "monitoring/telemetry/catalog.py", metrics),
    "event-kinds.md": (None, "monitoring/telemetry/events.py", event_kinds),
    "error-codes.md": (None, "policy/reasons.py", error_codes),
    "api-routes.md": (None, "web/api", api_routes),
}
"""The title, the source in src/nodegate, and the content of each page. A page with the title None begins with
hand-written text, which is edited in the page itself."""

PARTIAL_NOTICE = "*The rest of this page is generated"
"""Ends the hand-written part of a page."""


def page(name: str) -> str:
    title, source, content = PAGES[name]
    if title:
        start = f"# {title}\n\n*This page is generated"
    else:
        written, notice, _ = (REFERENCE / name).read_text("utf-8").partition(PARTIAL_NOTICE)
        if not notice:
            raise ValueError(f"{name} lacks a line that begins with {PARTIAL_NOTICE!r}")
        start = written + notice
    return "\n\n".join([f"{start} from `src/nodegate/{source}` by `make format`.*", *content()]) + "\n"


if __name__ == "__main__":
    for name in PAGES:
        (REFERENCE / name).write_text(page(name), "utf-8")
