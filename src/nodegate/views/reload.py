"""The result of a reload of nodegate.toml."""

from __future__ import annotations

from pydantic import Field

from nodegate.views.models import View


class ReloadDocument(View):
    """The settings that a reload of nodegate.toml has changed. Values that may be secret are left out."""

    file: str
    changes: tuple[str, ...] = Field(
        description="the applied changes, each as `KEY: OLD -> NEW` or `KEY: WHAT`"
    )
    needs_restart: tuple[str, ...] = Field(
        description="changed keys that keep their old value until a restart"
    )
    notes: tuple[str, ...] = Field(
        (), description="advice on the new configuration, such as pools that need no API key"
    )
