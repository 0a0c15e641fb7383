"""doctor.toml: expected values for hosts, and silenced rules with their reason and expiry date."""

from __future__ import annotations

from dataclasses import replace
from datetime import date
from pathlib import Path

from pydantic import Field, field_validator

from nodegate.base.chains import ORIGINAL_KIND
from nodegate.base.documents import Document, load, validate
from nodegate.base.plugins import installed_name, unknown_kind_message
from nodegate.errors import Fault
from nodegate.host.doctor.facts import Expect, State
from nodegate.host.doctor.run import Audit
from nodegate.host.rules import BY_ID, WANTED
from nodegate.kinds import adapters
from nodegate.settings.checks import Section


class ExpectSection(Section):
    """`[expect]`: overrides for these hosts. None keeps the rule's default."""

    unit: str | None = Field(None, description="the node's systemd unit; None: detect it")
    kind: str = Field(ORIGINAL_KIND, description="node kind; none: do not query its API")
    ssh_port: int | None = Field(None, ge=1, le=65535, description="SSH port; None: any port but 22")
    client_port: int | None = Field(None, ge=1, le=65535, description="gateway.listen's port")
    node_port: int | None = Field(None, ge=1, le=65535, description="the node's own API port")
    admin_port: int | None = Field(None, ge=1, le=65535, description="gateway.admin's port")
    fd_limit: int | None = Field(None, ge=64, description="the node's minimum file descriptor limit")
    sandbox_exposure: float | None = Field(None, ge=0, le=10, description="the unit's maximum exposure")
    close_wait: int | None = Field(None, ge=0, description="maximum connections in CLOSE_WAIT")
    owed: int | None = Field(None, ge=0, description="maximum connections waiting for a response")
    database_free: float | None = Field(None, ge=0, description="minimum free GiB for the node's data")
    disk_free: float | None = Field(None, ge=0, le=1, description="minimum free fraction")
    memory_free: float | None = Field(None, ge=0, le=1, description="minimum free fraction")
    certificate_days: int | None = Field(None, ge=0, description="minimum days until expiry")
    certificates: tuple[str, ...] = Field((), description="additional certificate files")
    secrets: tuple[str, ...] = Field((), description="additional files with secrets")
    states: tuple[str, ...] = Field((), description="additional nodegate state directories")

    @field_validator("kind")
    @classmethod
    def _installed(cls, kind: str) -> str:
        kind = installed_name(kind)
        if kind not in (known := [*adapters(), "none"]):
            raise ValueError(unknown_kind_message(kind, known))
        return kind


class Silence(Section):
    """`[[silence]]`: ignores a failing rule up to and including `until`."""

    rule: str
    reason: str = Field(min_length=3)
    until: date
    hosts: tuple[str, ...] = Field((), description="names as given on the command line; none: all")

    @field_validator("rule")
    @classmethod
    def _known(cls, name: str) -> str:
        if name not in BY_ID:
            raise ValueError(f"{name!r} is not a rule; `nodegate doctor --rules` lists them")
        return name


class DoctorDocument(Section):
    expect: ExpectSection = ExpectSection()
    silence: tuple[Silence, ...] = ()

    def expectation(self, *, version: str) -> Expect:
        given = self.expect
        paths = {"certificates", "secrets", "states"}
        own = {"unit", "kind", "ssh_port"}
        wanted = replace(WANTED, **given.model_dump(exclude=own | paths, exclude_none=True))
        return Expect(
            wanted=wanted,
            version=version,
            extra_paths=given.model_dump(include=paths),
            **given.model_dump(include=own),
        )


def load_document(path: Path) -> tuple[DoctorDocument, Document]:
    """Load doctor.toml. Raises BadDocument with every error and its line."""
    document = load(path)
    return validate(DoctorDocument, document), document


def silenced(audit: Audit, silences: tuple[Silence, ...], *, today: date) -> Audit:
    """Return `audit` with each result marked as silenced, with the reason, if an unexpired silence covers it."""
    reasons = {
        item.rule: f"{item.reason} (until {item.until})"
        for item in silences
        if item.until >= today and (not item.hosts or audit.host in item.hosts)
    }
    results = (
        result if result.state is State.PASS else replace(result, silenced=reasons.get(result.rule.id))
        for result in audit.results
    )
    return replace(audit, results=tuple(results))


def expired(document: DoctorDocument, source: Document, *, today: date) -> tuple[Fault, ...]:
    """List the expired silences, with their lines, so that they can be removed."""
    return tuple(
        source.fault(
            ("silence", index, "until"), f"the silence of {item.rule} ended on {item.until}: it counts again"
        )
        for index, item in enumerate(document.silence)
        if item.until < today
    )
