
---------------------------------------------------------------------------------------------------------
-- The latency tracker's Lua binding, appended to guard.lua. config/retries/hedging.py has the rules that use it.
--
--   lua.nodegate_sampled and others  converters: see binding.zig
--   lua.nodegate_hedge_timer         an action: has the response rules evaluated again after txn.hedge_delay ms
--   lua.nodegate_may_hedge           a sample, if the request still waits and another node can take it
--   nodegate latency                 a command on the runtime socket
--   nodegate disconnect FD PORT      another one: see failover/disconnect.zig

if not native then
  local names = { "sampled", "record_latency", "has_timers", "hedge_delay", "start_hedge", "record_write", "last_write", "is_late", "count_timeout" }
  for _, name in ipairs(names) do
    core.register_converters("nodegate_" .. name, guard[name])
  end
end

-- The next event ends the action, but HAProxy keeps the wake-up time for as long as a later rule waits. It does not return
-- `act.YIELD`: that would stay on the stream's stack, and count as the result of any later function that returns none.
core.register_action("nodegate_hedge_timer", { "tcp-res" }, function(txn)
  local delay = tonumber(txn:get_var(Var.HEDGE_DELAY))
  txn:unset_var(Var.HEDGE_DELAY)
  if txn.f:status() then return end -- no further event would come
  act.wake_time(delay + 1) -- timers and `date` round differently
  coroutine.yield()
end)

core.register_fetches("nodegate_may_hedge", function(txn)
  local f, backend = txn.f, txn.f:be_name()
  txn:unset_var(Var.HEDGE_AT) -- a timer expires once
  if f:status() or txn:get_var(Var.UNBUFFERED) then return end
  -- HAProxy would choose the second node without regard to a new block, a quorum read, or nodes that have failed.
  if txn:get_var(Var.AHEAD) or txn:get_var(Var.PINNED) or txn:get_var(Var.TRIED) then return end
  -- A lane with a queue, or more than half full, is busy.
  if f:nbsrv(backend) > 1 and f:queue(backend) == 0 and f:be_conn_free(backend) >= f:be_conn(backend) then return "1" end
end)

core.register_cli({ "nodegate", "latency" }, "nodegate latency: list NODE CLASS: CLIENTS DELAY...", function(applet)
  applet:send(guard.slow_clients())
end)

core.register_cli({ "nodegate", "disconnect" }, "nodegate disconnect FD PORT: end a connection to a hung node", function(_, ...)
  local words = { ... }
  guard.disconnect(words[#words - 1], words[#words])
end)
