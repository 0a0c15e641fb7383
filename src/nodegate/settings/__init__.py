"""nodegate.toml and NODEGATE_* as typed settings.

Unknown keys and contradictory settings are errors: a file that loads also runs.
"""
