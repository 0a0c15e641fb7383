"""The command line: parse, call, print.

Commands are imported lazily, so that `nodegate check`, which a monitoring system may run every second for each
node, does not pay for the others.
"""

from __future__ import annotations

import errno
import gc
import inspect
import os
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import is_dataclass
from functools import wraps
from importlib import import_module
from itertools import chain
from pathlib import Path
from typing import Annotated, Any

import typer
from typer import Option
from typer.core import TyperCommand, TyperGroup
from typer.main import get_command, get_group

from nodegate import __version__
from nodegate.base.text.suggestions import did_you_mean
from nodegate.cli.shared.help import complete_help, write_help
from nodegate.errors import BadDocument, NodegateError, Unavailable

EXIT_USAGE = BadDocument.exit_code
"""Exit code for a usage error: 3, which Nagios and Consul read as "unknown", not as "critical"."""
GC_THRESHOLD = 20_000
"""The number of allocations between two runs of Python's garbage collector. It is high to speed up startup, yet at most
a few megabytes of garbage accumulate."""


COMMAND_GROUPS = {
    "Get started": {
        "demo": "See failover at work, with five simulated nodes.",
        "setup": "Make this server a public node, with HTTPS and a firewall.",
        "init": "Write a first nodegate.toml.",
        "up": "Run the gateway in the foreground.",
        "down": "Stop the gateway and its HAProxy.",
    },
    "Run in production": {
        "install": "Install the gateway as systemd services.",
        "uninstall": "Undo install and setup.",
        "config": "Validate nodegate.toml.",
        "reload": "Apply a changed nodegate.toml without downtime.",
        "backup": "Back up the gateway's state and configuration.",
        "restore": "Restore a backup.",
        "registry": "Move state to another registry, or recover lost nodes.",
        "render": "Generate files for Prometheus, keepalived, Consul and more.",
        "haproxy": "Run HAProxy as a separate service.",
    },
    "Monitor and troubleshoot": {
        "status": "Show the state of the gateway and its pools.",
        "top": "Watch nodes, methods, clients and events live.",
        "events": "Show events and the audit log.",
        "alerts": "List, test and silence alerts.",
        "why": "Explain how one request was handled.",
        "compare": "Check that clients get what the best node returns.",
        "plan": "Show pending HAProxy changes, and those that are blocked.",
        "gateways": "Show the gateways of the cluster.",
        "support": "Write a bundle for a bug report, without secrets.",
        "version": "Print the versions of nodegate and HAProxy.",
    },
    "Nodes and traffic": {
        "nodes": "List, add, drain, remove and restart nodes.",
        "cache": "Show or purge the response caches.",
        "scale": "Show the state of autoscaling.",
        "routes": "List the routes of Consul services, as Fabio does.",
        "registrations": "Approve or reject nodes that their owners register.",
        "join": "Serve in a community's pool.",
        "leave": "Leave a community's pool.",
    },
    "Firewall and access": {
        "policy": "Show, test and apply the firewall policy.",
        "keys": "Manage API keys, and show their usage.",
        "plans": "Manage the sets of limits that API keys share.",
        "clients": "Show the busiest clients; ban and unban them.",
        "certificate": "Get or install a TLS certificate.",
        "password": "Set the dashboard's passwords.",
        "token": "Print or rotate the admin API token.",
    },
    "Tools for node hosts": {
        "check": "Check one node's health, for Nagios or Consul.",
        "provision": "Set up and harden Debian or Ubuntu hosts.",
        "doctor": "Check the security of hosts, locally or over SSH.",
        "capture": "Analyse the API traffic that reaches a node.",
        "sockets": "Count a node's connections and file descriptors.",
        "neighbours": "Manage the peers of an IRI or HORNET node.",
    },
    "Test environments": {
        "lab": "Run simulated nodes, inject faults and generate load.",
        "openstack": "Maintain and clean up OpenStack test clouds.",
    },
}
"""All commands and their one-line summaries, by heading, in the order of the help."""

COMMANDS = {name: summary for group in COMMAND_GROUPS.values() for name, summary in group.items()}

COMMAND_MODULES = (
    dict.fromkeys(("down", "haproxy", "install"), "up")
    | dict.fromkeys(("gateways", "plan", "routes", "token"), "status")
    | {"restore": "backup", "leave": "join"}
)
"""The module of each command that is not in a module of its own name."""

COMMAND_SYNONYMS = {
    "create": ("add",),
    "delete": ("remove",),
    "disable": ("drain",),
    "enable": ("serve",),
    "info": ("show",),
    "ls": ("list",),
    "restart": ("up", "roll"),
    "rm": ("remove",),
    "start": ("up", "serve"),
    "stop": ("down", "drain"),
    "undrain": ("serve",),
}
"""Command names from other tools, each with the nodegate commands to suggest for it."""


class Command(TyperCommand):
    """A command with nodegate's help layout. Before it runs, it loads the gateway's kind files, in which the operator
    defines additional kinds of nodes."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        write_help(self, ctx, formatter)

    def invoke(self, ctx: Any) -> Any:
        from nodegate.cli.shared.kinds import use_gateway_kinds

        state = ctx.params.get("state")
        use_gateway_kinds(Path(state) if state else None)
        return super().invoke(ctx)


class Group(TyperGroup):
    """A command group with our help layout, which suggests the closest match for an unknown command."""

    def format_help(self, ctx: Any, formatter: Any) -> None:
        write_help(self, ctx, formatter)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments. If there are none, print the help here and exit, because Typer would format the help as
        an error message."""
        if not args and self.no_args_is_help and not ctx.resilient_parsing:
            print(ctx.get_help())
            raise typer.Exit(EXIT_USAGE)
        return super().parse_args(ctx, args)

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Resolve a subcommand, or fail with a suggestion. Shell completion calls this too, and must not fail."""
        name = args[0] if args else "-"
        if name not in self.commands and not name.startswith("-") and not ctx.resilient_parsing:
            ctx.fail(f"there is no command {name!r}{self._suggest(name, ctx.command_path)}")
        return super().resolve_command(ctx, args)

    def _suggest(self, name: str, path: str) -> str:
        typed = name.lower()
        for prefix, commands in self.commands_by_path(path).items():
            for word in (typed, *COMMAND_SYNONYMS.get(typed, ())):
                if word in commands:
                    return f"; did you mean `{prefix} {word}`?"
        return did_you_mean(name, self.commands)

    def commands_by_path(self, path: str) -> Mapping[str, Collection[str]]:
        """The command names to suggest after a typo, keyed by their group's command line, such as `nodegate nodes`.
        `path` is the command line of this group."""
        return {path: self.commands}


class LazyGroup(Group):
    """The root group: lists all commands in its help, and imports only the one that is called."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args and args[0] in self.commands and args[0] in COMMANDS:
            self.commands[args[0]] = load(args[0])
        return super().resolve_command(ctx, args)

    def commands_by_path(self, path: str) -> Mapping[str, Collection[str]]:
        """The command names to suggest after a typo, keyed by their group's command line. The subcommands of
        `nodegate nodes` are included, because users often omit the word `nodes`."""
        return {path: self.commands, f"{path} nodes": load("nodes").commands}


def module_of(name: str) -> str:
    return f"nodegate.cli.{COMMAND_MODULES.get(name, name)}"


def load(name: str) -> Any:
    """Import the command `name`: a function or a Typer application."""
    found = getattr(import_module(module_of(name)), name)
    holder = typer.Typer(add_completion=False)
    if isinstance(found, typer.Typer):
        holder.add_typer(found, name=name)
    else:
        holder.command(name)(found)
    holder.callback()(_placeholder)
    _prepare(holder)
    command = get_group(holder).commands[name]
    complete_help(command, name)
    return command


def flatten_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command for Typer so that each field of a dataclass parameter becomes an option."""
    signature = inspect.signature(command, eval_str=True)
    groups = {
        name: tuple(inspect.signature(each.annotation, eval_str=True).parameters.values())
        for name, each in signature.parameters.items()
        if isinstance(each.annotation, type) and is_dataclass(each.annotation)
    }
    if not groups:
        return command

    @wraps(command)
    def run(**given: Any) -> None:
        for name, fields in groups.items():
            values = {field.name: given.pop(field.name) for field in fields}
            given[name] = signature.parameters[name].annotation(**values)
        command(**given)

    flattened = list(chain(*(groups.get(name, (each,)) for name, each in signature.parameters.items())))
    # Typer reads the types from the signature in some releases, and from the annotations in others.
    vars(run)["__signature__"] = signature.replace(parameters=flattened)
    run.__annotations__ = {each.name: each.annotation for each in flattened}
    return run


def _prepare(app: typer.Typer) -> None:
    """Make all commands and groups of `app` use the classes `Command` and `Group`, recursively. Also turn the fields of
    their dataclass parameters into options."""
    for command in app.registered_commands:
        command.cls = Command
    for each in (*app.registered_commands, app.registered_callback):
        if each is not None and each.callback is not None:
            each.callback = flatten_options(each.callback)
    for group in app.registered_groups:
        group.cls = Group
        if group.typer_instance is not None:
            _prepare(group.typer_instance)


def application() -> typer.Typer:
    """Build the application, with a placeholder for each command."""
    app = typer.Typer(
        cls=LazyGroup,
        no_args_is_help=True,
        help="A load balancer and API firewall for blockchain nodes.\n\n"
        "Run `nodegate COMMAND --help` for the options and examples of a command.",
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    app.callback()(_root)
    for heading, commands in COMMAND_GROUPS.items():
        for name, summary in commands.items():
            app.command(name, help=summary, rich_help_panel=heading)(_placeholder)
    return app


def run(arguments: Sequence[str]) -> int:
    """Run a command line and return its exit code. Errors are printed to standard error."""
    try:
        code = get_command(application()).main(
            args=list(arguments), prog_name="nodegate", standalone_mode=False
        )
    except NodegateError as error:
        _print_error(str(error))
        return error.exit_code
    except typer.TyperException as error:
        return _usage(error)
    except typer.Abort:
        _print_error("stopped")
        return 130
    return code if isinstance(code, int) else 0


def main() -> None:
    """Entry point of the `nodegate` command. A failed write is an error, so output is never silently truncated."""
    # Almost all objects created at startup survive: the default threshold of 700 costs a tenth of the startup time.
    gc.set_threshold(GC_THRESHOLD)
    try:
        _hide_secrets(sys.argv[1:])
        code = run(sys.argv[1:])
        sys.stdout.flush()
    except OSError as error:
        if error.errno not in {errno.ENOSPC, errno.EDQUOT, errno.EPIPE}:
            raise
        # Discard the remaining output: Python flushes the buffer again at exit, and that would fail too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        code = 1
        if error.errno != errno.EPIPE:
            _print_error(f"the output is incomplete: {error.strerror}")
            code = Unavailable.exit_code
    # At exit, Python would search all modules and classes for garbage, which takes a tenth of a short command's time.
    gc.freeze()
    sys.exit(code)


def _hide_secrets(arguments: Sequence[str]) -> None:
    """Remove secrets from the process list, before anything slow runs."""
    if any(
        "/" in word[1:] or _may_have_login(word) or word.startswith(("--token", "--key", "--header"))
        for word in arguments
    ):
        from nodegate.base.files.arguments import replace_arguments
        from nodegate.base.text.redaction import shown_arguments

        if (shown := shown_arguments(arguments)) != list(arguments):
            replace_arguments(arguments, shown)


def _may_have_login(argument: str) -> bool:
    return "@" in argument.partition(":")[2]


def _placeholder() -> None:
    """Placeholder for a command that is not loaded."""


def _print_version(wanted: bool) -> None:
    if wanted:
        print(f"nodegate {__version__}")
        raise typer.Exit


def _root(
    version: Annotated[
        bool, Option("--version", is_eager=True, callback=_print_version, help="Print the version and exit.")
    ] = False,
) -> None:
    """Global options."""


def _usage(error: typer.TyperException) -> int:
    context = getattr(error, "ctx", None)
    text = error.format_message().strip()
    for argument in sys.argv[1:]:  # the message may quote a URL with a password
        if _may_have_login(argument):
            from nodegate.base.text.redaction import shown_url

            text = text.replace(argument, shown_url(argument))
    if options := getattr(error, "possibilities", None):
        text = f"{error.message}{did_you_mean(getattr(error, 'option_name', ''), options)}"
    if text:
        _print_error(text)
        if context is not None:
            print(f"Try `{context.command_path} --help`.", file=sys.stderr)
    return EXIT_USAGE


def _print_error(text: str) -> None:
    printable = "".join(char if char.isprintable() or char == "\n" else "?" for char in text)
    for line in printable.splitlines():
        print(f"nodegate: {line}", file=sys.stderr)
