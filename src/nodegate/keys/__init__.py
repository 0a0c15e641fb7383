"""API keys, their plans and their usage. Start at `service`, which connects the other modules.

`limits` declares each restriction, and `definitions` the records that `store` keeps. `guard_files` hands the keys to
the guard, which enforces them (`haproxy/guard/keys`). `remedies` explains a refusal."""
