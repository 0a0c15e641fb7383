"""`nodegate policy`: shows, checks, compares, applies and tests policies."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Annotated, Any

import typer
from pydantic import TypeAdapter, ValidationError
from rich.text import Text
from typer import Argument, Option

from nodegate.base.documents import Document, load, parse
from nodegate.base.text.formats import plural
from nodegate.cli.policy import tables, trial
from nodegate.cli.policy.sources import ResolvedPolicy, load_file, resolve_policy
from nodegate.cli.shared import output
from nodegate.cli.shared.options import AsJson, DaemonOptions, JsonOptions
from nodegate.errors import BadDocument, Conflict, Malformed, NotFound
from nodegate.kinds import adapters
from nodegate.kinds.policies import load_policy
from nodegate.policy.active import PolicyApplied
from nodegate.policy.check import Level, PolicyFinding, require_valid
from nodegate.policy.check import check as find
from nodegate.policy.controls import new_exposures
from nodegate.policy.difference import Effect, differences
from nodegate.policy.document import removals
from nodegate.policy.limits import with_values
from nodegate.policy.values import KEY_BYTES, KEY_HEADER, MethodName, key_hash
from nodegate.views.policy import PoliciesDocument, PolicyDetail, PolicyHistory

policy = typer.Typer(
    no_args_is_help=True,
    help="Manage the firewall policy: the allowed methods, their costs, and the rate limits.",
)

PolicyFile = Annotated[Path, Argument(metavar="FILE", help="Policy file (TOML).")]
Kind = Annotated[str | None, Option("--kind", "-k", help="Kind of node, if the file does not name it.")]
OptionalKind = Annotated[str | None, Argument(metavar="KIND", help="Kind of node, if there are several.")]
Yes = Annotated[
    bool,
    Option(
        "--yes",
        "-y",
        help="Skip the confirmation, even if rules are removed or administrative methods become allowed.",
    ),
]


@policy.command("show")
def show(
    *,
    kind: Annotated[str | None, Option("--kind", "-k", help="Only the policy for this kind of node.")] = None,
    pool: Annotated[str | None, Option(help="Only the policy of this pool.")] = None,
    file: Annotated[
        Path | None, Option("--file", "-f", help="Show the policy that would result from this file.")
    ] = None,
    options: JsonOptions,
) -> None:
    """Show the effective policy: the class, cost, rate limits, timeout and lane of each method."""
    if file is not None:
        loaded = load_file(file, kind)
        found = [ResolvedPolicy(policy=loaded.policy, where=f"{file} over the shipped policy")]
    else:
        found = [
            resolve_policy(each, None, options, of_pool)
            for each, of_pool in _select_policies(kind, pool, options)
        ]
    if options.printed({"policies": [tables.policy_document(each) for each in found]}):
        return
    screen = output.console()
    for number, each in enumerate(found):
        if number:
            screen.print()
        pools = ""
        if each.pools:
            pools = f"; pools: {', '.join(each.pools)}"
        screen.print(Text(f"{each.policy.kind}: {each.where}{pools}", style="bold"))
        output.show(tables.methods_listing(each.policy))
        screen.print(output.facts_table(tables.policy_facts(each.policy, each.key_required_pools)))


@policy.command("check")
def check(*, file: PolicyFile, kind: Kind = None, as_json: AsJson = False) -> None:
    """Validate a policy file without applying it.

    Each finding is reported with its file, line and key. The exit code is 3 if there are errors.
    """
    try:
        findings = find(load_file(file, kind))
    except BadDocument as error:
        findings = tuple(PolicyFinding(level=Level.ERROR, **asdict(fault)) for fault in error.faults)
    errors = sum(finding.level is Level.ERROR for finding in findings)
    if as_json:
        rows = [{"level": finding.level, **asdict(finding)} for finding in findings]
        output.print_json({"file": str(file), "ok": not errors, "findings": rows})
    else:
        for finding in findings:
            print(output.clean(_format_finding(finding)))
        counts = f"{plural(errors, 'error')}, {plural(len(findings) - errors, 'warning')}"
        if findings:
            outcome = counts
        else:
            outcome = "good"
        output.note(f"{file}: {outcome}")
    if errors:
        raise typer.Exit(BadDocument.exit_code)


@policy.command("diff")
def diff(
    *,
    file: PolicyFile,
    kind: Kind = None,
    against: Annotated[
        str | None,
        Option(
            metavar="FILE|shipped",
            help="Compare with this file, or with the shipped policy (default: the active policy).",
        ),
    ] = None,
    options: JsonOptions,
) -> None:
    """Show what a policy file would change, method by method."""
    loaded = load_file(file, kind)
    former = resolve_policy(loaded.policy.kind, against, options)
    found = [asdict(each) for each in differences(former.policy, loaded.policy)]
    if not options.printed({"kind": loaded.policy.kind, "against": former.where, "differences": found}):
        output.note(f"{file} against {former.where}")
        tables.print_differences(found)


@policy.command("apply")
def apply(*, file: PolicyFile, kind: Kind = None, yes: Yes = False, options: JsonOptions) -> None:
    """Validate a policy file and apply it atomically.

    Changes of numbers, such as limits and costs, need no HAProxy reload. In a terminal, you are shown the
    differences and must confirm if the file removes a rule or allows a method that controls a node.
    """
    loaded = load_file(file, kind)
    require_valid(loaded)
    kind = loaded.policy.kind
    document = load(file)
    removed = confirm_replacement(kind, document, options, yes=yes)
    if "kind" in document.data:
        text = document.text
    else:
        text = f'kind = "{kind}"\n{document.text}'
    _change(options, "PUT", kind, document={"toml": text, "file": str(file)}, removed=removed)


@policy.command("trust")
def trust(
    *,
    network: Annotated[str, Argument(metavar="ADDRESS", help="IP address or network of your own client.")],
    kind: Annotated[str | None, Option("--kind", "-k", help="Kind of node, if there are several.")] = None,
    options: JsonOptions,
) -> None:
    """Add a client to `client.trusted` in the policy.

    It may then call restricted methods, such as setting a fee recipient, and has no rate limits. Do not name a proxy's
    address: that would trust everybody behind it.
    """
    kind = kind or _only_kind(options)
    if faults := options.call(PoliciesDocument, "GET", "policies").faults:
        # The gateway has no document to add to, and a new one would lack the operator's restrictions.
        raise Conflict(f"mend this first: {faults[0]}")
    text = options.call(PolicyDetail, "GET", "policies", kind).toml or f'kind = "{kind}"\n'
    trusted = parse(text, file="policy").data.get("client", {}).get("trusted", [])
    text = with_values(text, {"client": {"trusted": list(dict.fromkeys([*trusted, network]))}})
    _change(options, "PUT", kind, document={"toml": text, "file": "policy"})


@policy.command("reset")
def reset(
    *,
    kind: Annotated[str, Argument(metavar="KIND", help="Kind of node.")],
    yes: Yes = False,
    options: JsonOptions,
) -> None:
    """Return to the shipped policy for a kind of node.

    In a terminal, you must confirm the removal of your own policy.
    """
    if output.is_interactive():
        confirm_replacement(kind, None, options, yes=yes)
    _change(options, "DELETE", kind)


@policy.command("export")
def export(
    *,
    kind: OptionalKind = None,
    revision: Annotated[int | None, Option(min=1, metavar="N", help="Print this earlier revision.")] = None,
    pool: Annotated[str | None, Option(help="Print this pool's active policy file.")] = None,
    options: DaemonOptions,
) -> None:
    """Print your policy file as it was applied, so that you can edit it."""
    if revision is not None and pool is not None:
        raise BadDocument.at(
            "--pool", "revisions belong to a kind, not to a pool; leave out one of the options"
        )
    kind = kind or _only_kind(options, pool)
    if revision is None:
        active = options.call(PolicyDetail, "GET", "policies", kind, pool=pool)
        if active.toml is None and active.document is not None:
            raise Malformed("the gateway is too old to return the document's text; upgrade it")
        text = active.toml
    else:
        text = options.call(PolicyHistory, "GET", "policies", kind, "history").find(revision).toml
    if text is None:
        output.note(f"this is the shipped policy of {kind}, unchanged")
    print(f'kind = "{kind}"\n' if text is None else text, end="")


@policy.command("history")
def history(*, kind: OptionalKind = None, options: JsonOptions) -> None:
    """List the revisions of your policy, with their times and authors."""
    found = options.call(PolicyHistory, "GET", "policies", kind or _only_kind(options), "history")
    if not options.printed(found):
        output.show(tables.history_listing(found))


@policy.command("rollback")
def rollback(
    *,
    kind: OptionalKind = None,
    to: Annotated[
        int | None, Option(min=1, metavar="N", help="Revision to return to (default: the previous one).")
    ] = None,
    yes: Yes = False,
    options: JsonOptions,
) -> None:
    """Return to an earlier revision of your policy.

    In a cluster, this applies to all gateways. It needs the same confirmation as `apply`.
    """
    kind = kind or _only_kind(options)
    found = options.call(PolicyHistory, "GET", "policies", kind, "history").find(to)
    document = None
    if found.toml is not None:
        document = parse(found.toml, file=found.source)
    removed = confirm_replacement(kind, document, options, yes=yes)
    _change(options, "POST", kind, "rollback", document={"revision": found.revision}, removed=removed)


@policy.command("keygen")
def keygen(
    *,
    name: Annotated[str, Argument(metavar="NAME", help="Name of the key in the policy and in logs.")],
    as_json: AsJson = False,
) -> None:
    """Generate an API key to declare in a policy file.

    The key is shown once, and the policy contains only its hash. To manage keys without editing a policy, use
    `nodegate keys`.
    """
    try:
        TypeAdapter(MethodName).validate_python(name)
    except ValidationError as error:
        message = f"{name!r} is not a valid key name: use up to 64 letters, digits and _ . : -"
        raise BadDocument.at("NAME", message) from error
    secret = secrets.token_urlsafe(KEY_BYTES)
    digest = key_hash(secret.encode())
    if name.replace("-", "").replace("_", "").isalnum():
        table = name
    else:
        table = f'"{name}"'
    lines = f'[keys.{table}]\nhash = "{digest}"'
    if as_json:
        output.print_json({"name": name, "key": secret, "header": KEY_HEADER, "hash": digest, "toml": lines})
        return
    output.note(f"The key, shown this once; its owner sends it as {KEY_HEADER}:")
    print(secret)
    output.note("For the policy (`nodegate policy apply`):")
    print(lines)


policy.command("try")(trial.try_)
policy.command("replay")(trial.replay)


def _select_policies(
    kind: str | None, pool: str | None, options: DaemonOptions
) -> list[tuple[str, str | None]]:
    """Select the policies to show, as (kind, pool) pairs. A pool of None stands for the kind's general policy.

    If no gateway runs, the policies shipped with nodegate are selected. Raises NotFound if `pool` has no policy.
    """
    if kind is not None and pool is None:
        return [(kind, None)]
    if options.no_daemon():
        if pool is not None:
            raise NotFound(f"no gateway runs here that could have a pool {pool!r}")
        return [(each, None) for each in adapters()]
    listed = options.call(PoliciesDocument, "GET", "policies")
    rows = [*listed.policies, *listed.own]
    if pool is None:
        return [(row.kind, row.pools[0] if row in listed.own else None) for row in rows]
    for row in rows:
        if pool in row.pools and kind in {None, row.kind}:
            return [(row.kind, pool)]
    raise NotFound(f"no pool {pool!r} has a policy")


def _only_kind(options: DaemonOptions, pool: str | None = None) -> str:
    """The kind to use if the command names none. Raises BadDocument unless there is exactly one."""
    kinds = sorted({kind for kind, _ in _select_policies(None, pool, options)})
    if len(kinds) != 1:
        raise BadDocument.at(
            "KIND", f"name the kind of node; policies exist for: {', '.join(kinds) or 'none'}"
        )
    return kinds[0]


def _format_finding(finding: PolicyFinding) -> str:
    return str(replace(finding, key=": ".join(filter(None, (finding.level, finding.key)))))


def _change(options: JsonOptions, verb: str, *path: str, removed: Sequence[str] = (), **more: Any) -> None:
    """Send a request that changes a policy, and print the result. `removed` are the rules that it removes."""
    applied = options.call(PolicyApplied, verb, "policies", *path, **more)
    if removed:
        output.note(
            f"warning: this removed {', '.join(removed)}; to undo: nodegate policy rollback {applied.kind}"
        )
    if options.printed(applied):
        return
    tables.print_differences([asdict(row) for row in applied.differences])
    for finding in applied.warnings:
        output.note(_format_finding(finding))
    how = "without a reload"
    if applied.reload:
        how = f"HAProxy was reloaded: {applied.reload}"
    output.note(f"{applied.kind}: version {applied.version} is active, {how}")


# Shows what a new policy document would remove or expose, and asks at a terminal. Scripts are never asked.


def confirm_replacement(
    kind: str, document: Document | None, options: DaemonOptions, *, yes: bool
) -> list[str]:
    """Ask the user before `document` (None: the shipped policy) replaces the active policy, if the change is risky.
    Raises Unsafe if the user declines.

    A script cannot be asked. In that case, returns the rules that the change removes, so that the caller can warn about
    them afterwards.
    """
    if yes:
        return []
    active = resolve_policy(kind, None, options)
    after = load_policy(kind, document).policy
    found = differences(active.policy, after)
    removed = []
    if found:
        removed = removals(active.document, document)
    if not output.is_interactive():
        return removed
    exposures = new_exposures(active.policy, after)
    if removed or exposures or any(each.effect is Effect.CLOSES for each in found):
        for each in found:
            output.note(f"{each.place}: {each.effect}: {each.text}")
        if removed:
            output.note(f"warning: this removes {', '.join(removed)}")
        for exposure in exposures:
            output.note(f"warning: {exposure}")
        output.confirm()
    return []
