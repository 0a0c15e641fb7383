"""Fabio-compatible routes declared by services: their maps, frontend rules and access control."""
