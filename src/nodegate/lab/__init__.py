"""Simulated nodes for third-party tests: the released import path of `nodegate.tools.lab`."""
