-- Sets up everything that depends on HAProxy's private interfaces, including the guard's converters.
--
-- Loaded with `lua-load enable.lua LIBRARY`, also by gateways without a policy. A build that lacks an interface rejects
-- the configuration, so a worker that already runs keeps serving.

local guard = assert(package.loadlib(..., "luaopen_guard"))()
local version = core.get_info().Version
local lacking = guard.enable(version)
if lacking then error("HAProxy " .. version .. " lacks the interface `" .. lacking .. "`, which nodegate needs", 0) end
