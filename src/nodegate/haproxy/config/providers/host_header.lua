-- lua.nodegate_mark_down, an action on a response: marks the server down, because the second trip could not connect to
-- its node. HAProxy does the same by itself after a direct connection has failed. See host_header.py.
--
-- The response's 5xx status then makes HAProxy check the node within a second, which brings a live one back.
core.register_action("nodegate_mark_down", { "tcp-res" }, function(txn)
  local server = core.backends[txn.f:be_name()].servers[txn.f:srv_name()]
  if server then server:check_force_down() end
  -- A retry without a server would end in no response at all, if this attempt has reused a connection. Lanes do not retry
  -- on 500.
  if txn.f:nbsrv() == 0 then txn.http:res_set_status(500) end
end)
