
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: the Lua functions for a cluster of gateways. forwarding.py has the rules.
--
--   lua.nodegate_await_homes TABLE   an action for a client without a known home gateway: waits until the stick table
--                                    of home gateways has stopped growing, and looks txn.home up again. A new HAProxy
--                                    worker gets requests before it has received the table from its peers, and would
--                                    otherwise claim other gateways' clients.

do
  local MAX_WAIT_MS, STEP_MS = 2000, 25
  local deadline
  core.register_task(function() deadline = now_ms() + MAX_WAIT_MS end)

  core.register_action("nodegate_await_homes", { "http-req" }, function(txn, homes)
    local previous
    while not deadline or now_ms() < deadline do
      local count = txn.f:table_cnt(homes)
      if count > 0 and count == previous then break end
      previous = count
      core.msleep(STEP_MS)
      txn:set_var(Var.HOME, txn.c:table_gpt(txn:get_var(Var.HOME_KEY), 0, homes))
    end
  end, 1)
end
