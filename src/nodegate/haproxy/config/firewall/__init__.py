"""Policy enforcement in HAProxy: API keys, rate limits, bans, refusals, load shedding, and the guard's Lua program."""
