"""TOML documents with a line number for each key, so that error messages point into the file."""

from __future__ import annotations

from nodegate.base.documents.document import Document, dotted, faults_of, load, parse, validate
from nodegate.base.documents.lines import KeyPath

__all__ = ["Document", "KeyPath", "dotted", "faults_of", "load", "parse", "validate"]
