"""Tests a build of HAProxy before nodegate relies on its internals. See docs/decisions/haproxy-internals.md."""
