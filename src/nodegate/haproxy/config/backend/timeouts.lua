
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: ends a response that trickles. timeouts.py has the rules.
--
--   lua.nodegate_await_body FORM ERROR  an action: waits for a response that is held back, and returns 504 at its deadline.
--                                       ERROR is hex-encoded: the body, or if FORM is `calls`, the error for each call.

local function date_ms(txn)
  return txn.f:date() * 1000 + txn.f:date_us() // 1000 -- `core.now` is another clock than that of txn.arrival
end

do
  local GATEWAY_TIMEOUT = 504
  local MIN_WAIT_MS = 750 -- the request may have spent its time in a queue, or at other nodes
  local MARGIN_MS = 100 -- after a silence, HAProxy's own timeout would close the connection without an error
  local FIRST_POLL_MS, MAX_POLL_MS = 2, 50

  local function is_held_back(txn)
    local f = txn.f
    return f:status() and f:internal_htx_has_eom() == 0 and f:internal_htx_free() >= FULL_BUFFER_FREE_BYTES
  end

  local function time_out(txn, form, problem)
    local _, method = guard.classify(txn:get_var(Var.DECISION), txn.f:be_name(), GATEWAY_TIMEOUT, "")
    if method then guard.count(txn.f:be_name(), txn.f:srv_name(), "timeout", method) end
    local body = form == "calls" and error_body(txn, problem) or unhex(problem)
    local headers = { ["content-type"] = { "application/json" }, ["cache-control"] = { "no-store" }, [Header.RULE] = { "timeout" } }
    end_uncached(txn)
    end_with(txn, txn:reply({ status = GATEWAY_TIMEOUT, body = body, headers = headers }))
  end

  core.register_action("nodegate_await_body", { "tcp-res", "http-res" }, function(txn, form, problem)
    if not is_held_back(txn) then return end
    local now = date_ms(txn)
    local arrival = txn:get_var(Var.ARRIVAL) or now -- the gateway's own calls have none
    local due = arrival + tonumber(guard.cut(txn:get_var(Var.DECISION), "timeout")) - MARGIN_MS
    local deadline = math.max(due, now + MIN_WAIT_MS)
    local pause = FIRST_POLL_MS
    repeat
      local is_closed = not txn.res:may_recv() -- by the node, or by HAProxy after a silence
      if date_ms(txn) >= (is_closed and due or deadline) then return time_out(txn, form, problem) end
      if is_closed then return end
      core.msleep(pause)
      pause = math.min(2 * pause, MAX_POLL_MS)
    until not is_held_back(txn)
  end, 2)
end
