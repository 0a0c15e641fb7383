"""Creates the sources from the settings."""

from __future__ import annotations

from nodegate.base.documents import Document
from nodegate.base.documents.lines import KeyPath
from nodegate.base.plugins import SOURCES, installed_plugins, load
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import BadDocument, Fault, Malformed
from nodegate.ports import NodeSource
from nodegate.settings.registry import SourceSettings
from nodegate.settings.sections import Settings


def make_sources(settings: Settings, document: Document | None = None) -> tuple[NodeSource, ...]:
    """Create the sources of `[[sources]]`, in order, without contacting them. Raises BadDocument for unknown schemes
    and options; the errors have line numbers if the settings' `document` is given."""
    origin = document or Document(file="nodegate.toml", data={}, lines={})
    sources: list[NodeSource] = []
    faults: list[Fault] = []
    for number, one in enumerate(settings.sources):
        try:
            sources.append(_source(one, origin, ("sources", number)))
        except BadDocument as error:
            faults += error.faults
    if faults:
        raise BadDocument(faults)
    return tuple(sources)


def _source(settings: SourceSettings, document: Document, path: KeyPath) -> NodeSource:
    """Create the source of the table at `path`. Raises BadDocument."""
    scheme = settings.scheme
    url = (*path, "url")
    if scheme not in (known := installed_plugins(SOURCES)):
        message = f"{scheme}:// is not a source of nodes; known: {', '.join(known) or 'none installed'}{did_you_mean(scheme, known)}"
        raise BadDocument([document.fault(url, message)])
    try:
        source_type = load(SOURCES, scheme)
        names = sorted({"url", "pool", "kind", *source_type.options})
        message = f"is not a key of {scheme}:// sources; known: {', '.join(names)}"
        if faults := [document.fault((*path, key), message) for key in settings.options if key not in names]:
            raise BadDocument(faults)
        source: NodeSource = source_type(settings)
    except BadDocument:
        raise
    except (Malformed, ValueError) as error:
        raise BadDocument([document.fault(url, str(error))]) from error
    except Exception as error:  # a plug-in may fail in any way
        message = f"{scheme}:// sources cannot be used: {type(error).__name__}: {error}"
        raise BadDocument([document.fault(url, message)]) from error
    return source
