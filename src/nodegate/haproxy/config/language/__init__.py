"""HAProxy's configuration language: sections, conditions, variables and Lua programs."""
