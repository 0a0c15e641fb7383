-- Enables the features that depend on HAProxy's private interfaces, if they have passed nodegate's test of this HAProxy
-- build (runtime/internals). The enabled features are listed in the environment variable NODEGATE_INTERNALS.
--
-- Loaded with `lua-load enable.lua LIBRARY LIST`, also by gateways without a policy. The file LIST has the version of
-- the tested HAProxy, and then one feature's name per line. If the running version differs, nothing is enabled. That
-- happens when somebody other than nodegate reloads HAProxy after an upgrade.

local LIBRARY, LIST = ...

local open_guard, load_error = package.loadlib(LIBRARY, "luaopen_guard")
if not open_guard then
  io.stderr:write("nodegate: the guard cannot be loaded: " .. tostring(load_error) .. "\n")
  return
end
local guard = open_guard()

local version, enabled = core.get_info().Version, {}
local list = io.open(LIST)
if list then
  if list:read("l") == version then
    for name in list:lines() do
      if guard.enable(name, version) then enabled[#enabled + 1] = name end
    end
  end
  list:close()
end
guard.setenv("NODEGATE_INTERNALS", table.concat(enabled, " "))
