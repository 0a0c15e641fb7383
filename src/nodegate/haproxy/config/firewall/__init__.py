"""Policy enforcement in HAProxy: rule order, rate limits, refusals, the response cache, and the guard's Lua program."""
