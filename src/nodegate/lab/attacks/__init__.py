"""Attacks on a lab node or a gateway, and their effect on honest clients."""
