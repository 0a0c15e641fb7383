-- The Lua side of a build's trial (exercises.py). Loaded with `lua-load trial.lua LIBRARY`, after enable.lua.

local LIBRARY = ...
local guard = assert(package.loadlib(LIBRARY, "luaopen_guard"))()

local HOLD_POLL_MS = 5
local is_holding = false

-- Frees the request's slot at its node, and holds its response back until `trial release`.
core.register_action("trial_hold", { "http-res" }, function(txn)
  is_holding = true
  guard.release_slot(txn[0], txn.f:be_name(), txn.f:srv_name(), true)
  while is_holding do core.msleep(HOLD_POLL_MS) end
end)

core.register_cli({ "trial", "release" }, "trial release", function() is_holding = false end)

core.register_cli({ "trial", "disconnect" }, "trial disconnect FD PORT", function(_, ...) guard.disconnect(select(-2, ...)) end)
