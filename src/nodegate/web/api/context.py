"""The gateway's context as a dependency of routes."""

from __future__ import annotations

from typing import Annotated

from fastapi import Depends, Request

from nodegate.components import GatewayContext


async def _context_of(request: Request) -> GatewayContext:
    context: GatewayContext = request.app.state.context
    return context


Context = Annotated[GatewayContext, Depends(_context_of)]
"""A route parameter that injects the application's context."""
