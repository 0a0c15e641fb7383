"""TOML documents with a line number for each key, so that error messages point into the file."""

from __future__ import annotations

import json
import re
import tomllib
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar, get_args

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from nodegate.base.documents.lines import KeyLines, KeyPath
from nodegate.base.files.text import STANDARD_INPUT, UnusableFile, read_text
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import BadDocument, Fault

_TOML_POSITION = re.compile(r"\(at line (\d+), column \d+\)")
_LOOKALIKES = re.compile(
    r"(?P<quote>[\u00ab\u00bb\u2018-\u201f])|(?P<space>[\u00a0\u2000-\u200b\u202f\u205f\u3000])"
)
"""Typographic quotes and spaces, as pasted from word processors and web pages."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Document:
    """A parsed document: its data, the line of each key path, and the text it was read from."""

    file: str
    data: dict[str, Any]
    lines: Mapping[KeyPath, int]
    text: str = ""

    def line_of(self, key: Sequence[str | int]) -> int | None:
        """Line of `key`, or of its nearest ancestor that has one; None for an empty document."""
        return self.lines.get(self.known_prefix(key))

    def known_prefix(self, key: Sequence[str | int]) -> KeyPath:
        """The longest prefix of `key` that has a line."""
        path = tuple(key)
        while path and path not in self.lines:
            path = path[:-1]
        return path

    def fault(self, key: Sequence[str | int], message: str) -> Fault:
        return Fault(file=self.file, line=self.line_of(key), key=dotted(key), message=message)


def dotted(key: Sequence[str | int]) -> str:
    """Format a key path: `("nodes", 0, "url")` becomes `nodes[0].url`. A part that TOML would quote is quoted."""
    text = ""
    for part in key:
        if isinstance(part, int):
            text += f"[{part}]"
        else:
            quoted = json.dumps(part, ensure_ascii=False).encode(errors="backslashreplace").decode()
            word = part if re.fullmatch(r"[A-Za-z0-9_-]+", part) else quoted
            if text:
                text += "."
            text += word
    return text


def parse(text: str, *, file: str) -> Document:
    """Parse TOML; `file` is the name used in messages. Raises BadDocument with the line of a syntax error."""
    text = text.removeprefix("\ufeff").replace("\r\n", "\n")
    try:
        return Document(file=file, data=tomllib.loads(text), lines=KeyLines(text), text=text)
    except tomllib.TOMLDecodeError as error:
        position = _TOML_POSITION.search(str(error))
        if position:
            line = int(position.group(1))
        else:
            line = len(text.rstrip().split("\n"))
        message = _TOML_POSITION.sub("", str(error)).removesuffix("(at end of document)").strip()
        raise _not_toml(file, line, message + _lookalike(text.split("\n")[line - 1])) from error
    except RecursionError as error:
        raise _not_toml(file, None, "nested too deeply") from error
    except ValueError as error:  # a number with more digits than Python converts
        raise _not_toml(file, None, str(error)) from error


def _not_toml(file: str, line: int | None, message: str) -> BadDocument:
    return BadDocument.at(file, f"not valid TOML: {message}", line=line)


def _lookalike(line: str) -> str:
    """A hint if the line has a typographic quote or space."""
    found = _LOOKALIKES.search(line)
    if found is None:
        return ""
    return f"; the line has a {unicodedata.name(found[0]).lower()}, write a plain {found.lastgroup}"


def load(path: Path) -> Document:
    """Read (see `read_text`) and parse a TOML file. Raises BadDocument, also if it is unreadable."""
    name = "standard input" if path == STANDARD_INPUT else str(path)
    try:
        text = read_text(path)
    except UnusableFile as error:
        raise error.of(name) from error
    return parse(text, file=name)


M = TypeVar("M", bound=BaseModel)


def validate(model: type[M], document: Document) -> M:
    """Validate the document against `model`. Raises BadDocument with every error and its line."""
    try:
        return model.model_validate(document.data)
    except ValidationError as error:
        raise BadDocument(faults_of(error, document, model)) from error


def faults_of(
    error: ValidationError, document: Document, model: type[BaseModel] | None = None
) -> list[Fault]:
    """Convert pydantic's errors to readable faults that point into `document`.

    Errors for one key (one per member of a union) are merged. With `model`, an unknown key gets a spelling suggestion.
    """
    messages: dict[KeyPath, list[str]] = {}
    findings = error.errors(include_url=False)
    inside = {finding["loc"][:-1] for finding in findings}
    for item in findings:
        if item["type"] == "too_short" and item["loc"] in inside:
            # Skip a misleading "too short" error. pydantic does not count a list's invalid elements, which have errors
            # of their own.
            continue
        key = _key_path(item["loc"], document.data, missing=item["type"] == "missing")
        message = _format_error(item)
        if item["type"] == "extra_forbidden" and model is not None:
            message += did_you_mean(str(key[-1]), _names_at(model, key[:-1]))
        messages.setdefault(key, []).append(message)
    return [document.fault(key, _merge_messages(found)) for key, found in messages.items()]


def _key_path(loc: KeyPath, data: object, *, missing: bool) -> KeyPath:
    """Convert a pydantic error location to a key path in `data`. This drops the parts that pydantic adds, such as `str`
    or `[key]`. With `missing`, the last part is kept although `data` lacks it."""
    path: KeyPath = ()
    for position, part in enumerate(loc):
        inside = (isinstance(data, Mapping) and part in data) or (
            isinstance(data, Sequence) and isinstance(part, int) and part < len(data)
        )
        if not inside:
            if missing and position == len(loc) - 1:
                return (*path, part)
            return path
        data = data[part]  # type: ignore[index]  # narrowed by `inside`
        path = (*path, part)
    return path


_MESSAGES = {
    "missing": "is missing",
    "extra_forbidden": "unknown key",
    "model_type": "should be a table",
    "dict_type": "should be a table",
    "mapping_type": "should be a table",
    "list_type": "should be a list",
    "tuple_type": "should be a list",
    "string_type": "should be a string",
    "int_type": "should be an integer",
    "float_type": "should be a number",
    "bool_type": "should be true or false",
    "int_parsing": "should be an integer",
    "int_from_float": "should be an integer",
    "bool_parsing": "should be true or false",
}


def _format_error(item: ErrorDetails) -> str:
    if item["type"] in {"missing", "extra_forbidden"}:
        return _MESSAGES[item["type"]]
    if item["type"] == "value_error":
        return item["msg"].removeprefix("Value error, ")
    message = _MESSAGES.get(item["type"]) or re.sub(
        r"^(Input|String|Value|Tuple|List) (?=should )", "", item["msg"]
    )
    value = item["input"]
    found = ""
    if isinstance(value, str | int | float):
        found = f", not {json.dumps(value)[:80]}"
    return message[:1].lower() + message[1:] + found


def _merge_messages(messages: list[str]) -> str:
    """Merge messages: `should be A, not X` and `should be B, not X` become `should be A or B, not X`."""
    if len(messages) == 1:
        return messages[0]
    ends = {message.partition(", not ")[2] for message in messages}
    end = ""
    if len(ends) == 1 and "" not in ends:
        end = f", not {ends.copy().pop()}"
    stems = dict.fromkeys(message.removesuffix(end).removeprefix("should be ") for message in messages)
    return f"should be {' or '.join(stems)}{end}"


def _names_at(model: type[BaseModel], key: KeyPath) -> list[str]:
    """The valid key names in the table at the path `key`, according to `model` and its nested models. Empty if no model
    describes that table."""
    here: object = model
    for part in key:
        if isinstance(here, type) and issubclass(here, BaseModel):
            field = here.model_fields.get(str(part))
            here = None
            if field is not None:
                here = _unwrap_optional(field.annotation)
        else:  # an element of a list or of a mapping: its type is the last argument
            arguments = [argument for argument in get_args(here) if argument is not Ellipsis]
            here = None
            if arguments:
                here = arguments[-1]
    if isinstance(here, type) and issubclass(here, BaseModel):
        return list(here.model_fields)
    return []


def _unwrap_optional(annotation: object) -> object:
    """Unwrap `Model | None` to `Model`."""
    arguments = [argument for argument in get_args(annotation) if argument is not type(None)]
    optional = len(arguments) == 1 and type(None) in get_args(annotation)
    if optional:
        return arguments[0]
    return annotation
