"""A limit on request bodies that the guard and the relay must agree on."""

MAX_UNSIZED_BODY_BYTES = 33_554_432
"""The largest body without Content-Length. The relay buffers it, within one client's share of its memory."""
