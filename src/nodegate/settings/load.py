"""Loads Settings from nodegate.toml and the environment, reporting every error with its line."""

from __future__ import annotations

import copy
import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

from pydantic import ValidationError
from pydantic.fields import FieldInfo

from nodegate.base import documents
from nodegate.base.documents import Document, dotted, faults_of
from nodegate.base.kind_files import FOLDER, kind_folder, kind_paths
from nodegate.base.plugins import installed_kinds
from nodegate.errors import BadDocument, Fault
from nodegate.settings.checks import Section, section_in
from nodegate.settings.companions import with_companion_pools
from nodegate.settings.faults import cross_faults, file_faults
from nodegate.settings.nodes import FILE_KEY_PREFIX, NodeSettings
from nodegate.settings.removed import take_removed
from nodegate.settings.sections import Settings


def load_settings(
    path: Path | None,
    environ: Mapping[str, str],
    *,
    state: Path | None = None,
    try_files: bool = True,
    allow_removed: bool = False,
) -> Settings:
    """The settings of the file at `path` (None: the defaults) with NODEGATE_* of `environ` on top.

    `NODEGATE_PROBE__INTERVAL=5` sets `probe.interval`, `NODEGATE_POOLS__MAIN__RETRIES=1` that of the pool
    `main`; lists are written with commas. Paths in the file are relative to the file, those in variables
    to the working directory. Raises BadDocument with every error; with `try_files`, also those in referenced files.

    Settings of removed features are errors. `allow_removed` accepts them, for commands that only handle stored state.
    Their messages name the gateway's directory `state`, by default the one in NODEGATE_STATE.
    """
    if path is None:
        document = Document(file="defaults", data={}, lines={})
        base = Path.cwd()
    else:
        document = documents.load(path)
        base = Path(os.path.expanduser(path)).absolute().parent
    variables = _variables(environ)
    data = _apply_variables(_resolved(document.data, base), variables, environ)
    merged = replace(document, data=data)

    def error_of(faults: Iterable[Fault]) -> BadDocument:
        return BadDocument([_attribute_to_variable(fault, document, variables) for fault in faults])

    removed = take_removed(data, str(state.absolute()) if state else environ.get("NODEGATE_STATE"))
    faults = [] if allow_removed else [merged.fault(key, message) for key, message in removed]
    try:
        settings = with_companion_pools(Settings.model_validate(data))
    except ValidationError as error:
        raise error_of([*faults, *faults_of(error, merged, Settings)]) from error
    kinds = installed_kinds() | kind_paths(kind_folder(path, environ)).keys()
    faults += cross_faults(settings, merged, kinds)
    if try_files:
        faults += file_faults(settings, merged)
    if faults:
        raise error_of(faults)
    return settings


def relative_files(document: Document) -> list[str]:
    """The relative paths of the files that must be copied along with a nodegate.toml. These are the files that it
    references by a relative path, and the definitions of node kinds in its folder `kinds`."""
    mark = Path("/\0")
    names = [
        text.rpartition(f"{mark}/")[2]
        for text in _strings(_resolved(document.data, mark))
        if str(mark) in text
    ]
    names += [f"{FOLDER}/{path.name}" for path in kind_paths(kind_folder(Path(document.file), {})).values()]
    return [name for name in names if ".." not in Path(name).parts]


def _strings(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _strings(each)


def _variables(environ: Mapping[str, str]) -> dict[tuple[str, ...], str]:
    """The names of the `NODEGATE_*__*` variables, by the key path that each one sets."""
    return {
        tuple(name.removeprefix("NODEGATE_").lower().split("__")): name
        for name in sorted(environ)
        if name.startswith("NODEGATE_") and "__" in name
    }


def _resolved(data: Mapping[str, Any], base: Path) -> dict[str, Any]:
    """A copy of `data` with file paths resolved against `base`."""
    resolved = copy.deepcopy(dict(data))
    _resolve(resolved, Settings, base)
    return resolved


def _resolve(table: Any, model: type[Section], base: Path) -> None:
    """Make the file paths in a table absolute, recursively."""
    for key, value in table.items() if isinstance(table, dict) else ():
        field = model.model_fields.get(key)
        if field is None:
            continue
        if inner := section_in(field):
            for each in _tables(field, value):
                _resolve(each, inner, base)
        elif isinstance(value, str) and _is_file(field, value):
            table[key] = str(base / os.path.expanduser(value))
        elif (
            isinstance(value, str)
            and model is NodeSettings
            and key == "key"
            and value.startswith(FILE_KEY_PREFIX)
        ):
            table[key] = FILE_KEY_PREFIX + str(
                base / os.path.expanduser(value.removeprefix(FILE_KEY_PREFIX).strip())
            )


def _tables(field: FieldInfo, value: object) -> Iterable[object]:
    """The TOML tables in `value`, which is the raw value of the setting `field`. If the setting is a list or a mapping
    of tables, these are its elements; otherwise `value` itself is the only table."""
    if get_origin(field.annotation) not in {Mapping, tuple}:
        return (value,)
    if isinstance(value, dict):
        return value.values()
    if isinstance(value, list):
        return value
    return ()


def _is_file(field: FieldInfo, text: str) -> bool:
    """True if the setting takes a path and `text` is not one of its keywords, such as a policy's "off"."""
    types = _types(field)
    return Path in types and not any(text in get_args(each) for each in types if get_origin(each) is Literal)


def _types(field: FieldInfo) -> tuple[Any, ...]:
    return (field.annotation, *get_args(field.annotation))


def _field(path: tuple[str, ...]) -> FieldInfo | None:
    """The setting that a key path leads to, such as `pools.main.retries`."""
    model: type[Section] | None = Settings
    field = None
    steps = iter(path)
    for name in steps:
        field = None
        if model:
            field = model.model_fields.get(name)
        if field is None:
            return None
        model = section_in(field)
        if get_origin(field.annotation) is Mapping:
            next(steps, None)
    return field


def _apply_variables(
    data: dict[str, Any], variables: Mapping[tuple[str, ...], str], environ: Mapping[str, str]
) -> dict[str, Any]:
    """Override settings in `data` with the values of `NODEGATE_*` environment variables. `variables` maps each key path
    to its variable's name. Raises BadDocument if a key path leads into a value that is not a table."""
    faults = []
    for (*above, key), name in variables.items():
        table: Any = data
        for part in above:
            table = table.setdefault(part, {}) if isinstance(table, dict) else None
        if isinstance(table, dict):
            table[key] = _variable_value((*above, key), environ[name])
        else:
            message = f"{dotted((*above, key))} is not a setting that a variable can set"
            faults.append(_variable_fault(name, message))
    if faults:
        raise BadDocument(faults)
    return data


def _variable_value(path: tuple[str, ...], text: str) -> object:
    field = _field(path)
    if field is not None and any(get_origin(each) is tuple for each in _types(field)):
        return [item.strip() for item in text.split(",") if item.strip()]
    if field is not None and _is_file(field, text):
        if not text:
            return None
        return os.path.abspath(os.path.expanduser(text))
    return text


def _variable_fault(name: str, message: str) -> Fault:
    return Fault(file=name, line=None, key="", message=message)


def _attribute_to_variable(
    fault: Fault, document: Document, variables: Mapping[tuple[str, ...], str]
) -> Fault:
    """Attribute `fault` to the variable that set the value, if any."""
    written = {dotted(key) for key in document.lines}
    for path, name in variables.items():
        key = dotted(path)
        inside = fault.key == key or fault.key.startswith((f"{key}.", f"{key}["))
        around = key.startswith(f"{fault.key}.") and fault.key not in written
        if inside or around:
            return _variable_fault(name, f"{fault.key}: {fault.message}")
    return fault
