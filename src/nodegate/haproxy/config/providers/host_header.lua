-- lua.nodegate_mark_down, an action on a response: marks the server down, because the internal frontend that rewrites
-- requests could not connect to its node. HAProxy does the same by itself after a direct connection has failed. See
-- host_header.py.
--
-- The response's 5xx status then makes HAProxy check the node within a second, and mark it up again if it is alive.
core.register_action("nodegate_mark_down", { "tcp-res" }, function(txn)
  local server = core.backends[txn.f:be_name()].servers[txn.f:srv_name()]
  if server then server:check_force_down() end
  -- If no server is left, prevent the retry with the status 500, on which lanes do not retry. After an attempt on a
  -- reused connection, a retry without a server would leave the client with no response at all.
  if txn.f:nbsrv() == 0 then txn.http:res_set_status(500) end
end)
