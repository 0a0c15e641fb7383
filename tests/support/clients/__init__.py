"""Clients of a gateway: libraries, browsers, terminals and validators."""
