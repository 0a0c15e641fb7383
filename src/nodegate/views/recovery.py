"""Documents about the recovery from a registry's data loss."""

from __future__ import annotations

from pydantic import Field

from nodegate.views.models import View


class RolledBack(View):
    """The result of accepting the older state to which a registry has fallen back, as after a restore from a backup."""

    reverted: tuple[str, ...] = Field(description="what was changed back, such as `node eu-1`")
