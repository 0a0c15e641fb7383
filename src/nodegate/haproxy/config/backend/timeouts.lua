
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: times out a response whose body arrives too slowly. timeouts.py has the rules.
--
--   lua.nodegate_await_body FORM ERROR  an action: waits for the response's body, and returns 504 at its deadline.
--                                       ERROR is hex-encoded: the body, or if FORM is `calls`, the error for each call.

local function date_ms(txn)
  -- Use HAProxy's `date` instead of `core.now`, which is another clock than the one that gave the request its arrival
  -- time.
  return txn.f:date() * 1000 + txn.f:date_us() // 1000
end

-- True if a response has begun, but is neither complete nor fills HAProxy's buffer.
local function is_held_back(txn)
  local f = txn.f
  return f:status() and not is_true(f:internal_htx_has_eom()) and f:internal_htx_free() >= FULL_BUFFER_FREE_BYTES
end

do
  local GATEWAY_TIMEOUT = 504
  -- The least time that HAProxy waits for the rest of a response's body, even if the request has already used up its
  -- timeout in a queue or at other nodes.
  local MIN_WAIT_MS = 750
  -- The wait for a response's body ends this long before HAProxy's server timeout, so that the client gets a 504. The
  -- server timeout would close the connection without an error response.
  local MARGIN_MS = 100
  local FIRST_POLL_MS, MAX_POLL_MS = 2, 50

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
    -- The gateway's own calls have no recorded arrival time, so their timeout counts from now.
    local arrival = txn:get_var(Var.ARRIVAL) or now
    local due = arrival + tonumber(guard.cut(txn:get_var(Var.DECISION), "timeout")) - MARGIN_MS
    local deadline = math.max(due, now + MIN_WAIT_MS)
    local pause = FIRST_POLL_MS
    repeat
      -- No more of the body can arrive once the connection is closed, whether by the node or by HAProxy's server
      -- timeout.
      local is_closed = not txn.res:may_recv()
      if date_ms(txn) >= (is_closed and due or deadline) then return time_out(txn, form, problem) end
      if is_closed then return end
      core.msleep(pause)
      pause = math.min(2 * pause, MAX_POLL_MS)
    until not is_held_back(txn)
  end, 2)
end
