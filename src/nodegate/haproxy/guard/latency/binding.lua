
---------------------------------------------------------------------------------------------------------
-- The latency tracker's Lua binding, appended to guard.lua. config/retries/hedging.py has the rules that use it.
--
--   lua.nodegate_hedge_timer         an action: makes HAProxy re-evaluate the response rules after txn.hedge_delay ms
--   lua.nodegate_may_hedge           a sample: present if the request has no response yet and another node can take it
--   nodegate latency                 a runtime command: lists how many clients find each node slow
--   nodegate disconnect FD PORT      a runtime command: shuts a socket down (see internals/disconnect.zig)

-- Action: start the hedge timer, which makes HAProxy evaluate the response rules again after txn.hedge_delay ms.
--
-- The action sets a wake-up time and yields. Any event on the stream ends the action, but the wake-up time stays in
-- force while a later rule waits for the response. The action yields with `coroutine.yield`, because a returned
-- `act.YIELD` would stay on the stream's Lua stack, and be taken for the result of any later function that returns
-- nothing.
core.register_action("nodegate_hedge_timer", { "tcp-res" }, function(txn)
  local delay = tonumber(txn:get_var(Var.HEDGE_DELAY))
  txn:unset_var(Var.HEDGE_DELAY)
  -- No hedge timer is set if the response has already arrived. No further event would wake the stream, so the response
  -- would be held for the whole delay.
  if txn.f:status() then return end
  -- The timer runs one millisecond longer, because HAProxy rounds timers and `date` differently. It could otherwise
  -- fire just before the hedge deadline, and the request would not be hedged.
  act.wake_time(delay + 1)
  coroutine.yield()
end)

core.register_fetches("nodegate_may_hedge", function(txn)
  local f, backend = txn.f, txn.f:be_name()
  -- The hedge deadline is cleared, so that each request is considered for hedging only once.
  txn:unset_var(Var.HEDGE_AT)
  if f:status() or txn:get_var(Var.UNBUFFERED) then return end
  -- A request is not hedged if the guard or the relay has chosen its node, or if it is a retry. HAProxy picks a hedge's
  -- node by plain load balancing, so it might pick one that lacks the needed block or has already failed the request.
  if txn:get_var(Var.NEXT_SERVER) or txn:get_var(Var.PINNED) or txn:get_var(Var.TRIED) then return end
  -- Hedging adds load, so the lane must have no queue and be at most half full.
  if f:nbsrv(backend) > 1 and f:queue(backend) == 0 and f:be_conn_free(backend) >= f:be_conn(backend) then return "1" end
end)

core.register_cli({ "nodegate", "latency" }, "nodegate latency: list NODE CLASS: CLIENTS DELAY...", function(applet)
  applet:send(guard.slow_clients())
end)

core.register_cli({ "nodegate", "disconnect" }, "nodegate disconnect FD PORT: end a connection to a hung node", function(_, ...)
  local words = { ... }
  guard.disconnect(words[#words - 1], words[#words])
end)
