-- Sets the environment variable NODEGATE_LOG_TARGET, from which HAProxy's configuration takes the access log's address.
-- Unlike a plain descriptor, that address loses no lines when threads log at once (see access_log.c).
--
-- Loaded with `lua-load access_log.lua LIBRARY DESCRIPTOR`, also by gateways without a policy.

local LIBRARY, DESCRIPTOR = ...

local open = package.loadlib(LIBRARY, "luaopen_guard")
local guard = open and open()
local target = guard and guard.log_target(DESCRIPTOR)
if target then
  guard.setenv("NODEGATE_LOG_TARGET", target)
else
  io.stderr:write("nodegate: the access log may lose lines with this build of HAProxy\n")
end
