"""Generates the manual's settings tables from the settings models; run by `make format`.

A heading in docs/*.md that names a TOML table, such as "## `[cluster]`", marks the section that holds its table.
"""

from __future__ import annotations

import ast
import inspect
import json
import re
from collections.abc import Iterator, Mapping
from itertools import pairwise
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import annotated_types
from pydantic.fields import FieldInfo

from nodegate.common.settings import Section, Settings
from nodegate.common.settings.checks import section_in

DOCS = Path(__file__).parents[1] / "docs"
TABLE = re.compile(
    r"(?P<before>^#+ [^\n]*`(?P<name>\[[^`\n]+\])`\n(?:(?!#|\| Key )[^\n]*\n)*)(?P<rows>\| Key [^\n]*\n(?:\|[^\n]*\n)*)",
    re.MULTILINE,
)


def sections(model: type[Section] = Settings, above: str = "") -> dict[str, type[Section]]:
    """The model of each nodegate.toml table, by its header: `[pools.NAME]`, `[[nodes]]`."""
    found: dict[str, type[Section]] = {}
    for name, field in model.model_fields.items():
        if inner := section_in(field):
            form = get_origin(field.annotation)
            path = f"{above}{name}.NAME" if form is Mapping else f"{above}{name}"
            found[f"[[{path}]]" if form is tuple else f"[{path}]"] = inner
            found |= sections(inner, f"{path}.")
    return found


def table(model: type[Section]) -> str:
    """The settings of one table of nodegate.toml, in Markdown."""
    meanings = _meanings(model)
    rows = [
        f"| `{name}` | {_default(field)} | {_allowed(field)} | {meanings[name]} |\n"
        for name, field in model.model_fields.items()
        if section_in(field) is None
    ]
    return "".join(["| Key | Default | Allowed | Meaning |\n", "|---|---|---|---|\n", *rows])


def _meanings(model: type[Section]) -> dict[str, str]:
    """The docstring of each field."""
    (written,) = ast.parse(inspect.getsource(model)).body
    assert isinstance(written, ast.ClassDef)
    return {
        field.target.id: text.value.value
        for field, text in pairwise(written.body)
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }


def _default(field: FieldInfo) -> str:
    """The default value in TOML syntax."""
    if field.is_required():
        return "required"
    value: Any = field.get_default(call_default_factory=True)
    return "none" if value is None else f"`{json.dumps(value)}`"


def _allowed(field: FieldInfo) -> str:
    """The allowed values, if the type alone does not define them."""
    for each in (field.annotation, *get_args(field.annotation)):
        if get_origin(each) is Literal:
            return ", ".join(f"`{word}`" for word in get_args(each))
    bounds = {type(bound): bound for bound in field.metadata}
    match bounds.get(annotated_types.Gt), bounds.get(annotated_types.Ge), bounds.get(annotated_types.Le):
        case None, annotated_types.Ge(low), annotated_types.Le(high):
            return f"{low} to {high}"
        case annotated_types.Gt(low), None, annotated_types.Le(high):
            return f"> {low}, ≤ {high}"
        case annotated_types.Gt(low), None, None:
            return f"> {low}"
        case None, annotated_types.Ge(low), None:
            return f"≥ {low}"
    return ""


def with_tables(page: str) -> str:
    """A manual page with its settings tables regenerated."""
    models = sections()
    return TABLE.sub(lambda found: found["before"] + table(models[found["name"]]), page)


def pages() -> Iterator[tuple[Path, str]]:
    """Each manual page with its expected content."""
    for path in sorted(DOCS.rglob("*.md")):
        yield path, with_tables(path.read_text("utf-8"))


if __name__ == "__main__":
    for path, text in pages():
        path.write_text(text, "utf-8")
