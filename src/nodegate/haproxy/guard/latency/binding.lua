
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

-- Action: make HAProxy evaluate the response rules again after txn.hedge_delay ms.
-- The stream's next event ends the action, but HAProxy keeps the wake-up time for as long as a later rule waits. The
-- action must not return `act.YIELD`, which would stay on the stream's stack, and count as the result of any later
-- function that returns none.
core.register_action("nodegate_hedge_timer", { "tcp-res" }, function(txn)
  local delay = tonumber(txn:get_var(Var.HEDGE_DELAY))
  txn:unset_var(Var.HEDGE_DELAY)
  -- No timer is set if the response has already arrived, because no further event would wake the stream early.
  if txn.f:status() then return end
  -- The extra millisecond is needed because HAProxy's timers and its `date` round differently.
  act.wake_time(delay + 1)
  coroutine.yield()
end)

core.register_fetches("nodegate_may_hedge", function(txn)
  local f, backend = txn.f, txn.f:be_name()
  -- The deadline is removed, so that the timer expires only once.
  txn:unset_var(Var.HEDGE_AT)
  if f:status() or txn:get_var(Var.UNBUFFERED) then return end
  -- A steered, pinned or retried request is not hedged: HAProxy would choose the second node without regard to a new
  -- block, a quorum read, or nodes that have failed.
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
