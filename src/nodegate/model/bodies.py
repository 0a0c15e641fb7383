"""A limit on request bodies that the guard and the relay must agree on."""

MAX_UNSIZED_BODY_BYTES = 33_554_432
"""The size limit of a request body without Content-Length. The relay buffers such a body, so the limit must not exceed
the memory that the relay allows one client."""
