"""Helpers of `nodegate setup`: its stored answers, host facts, preflight checks, plan and config file edits."""
