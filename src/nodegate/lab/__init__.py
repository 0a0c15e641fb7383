"""Simulated nodes for third-party tests: the public import path of `nodegate.tools.lab`."""
