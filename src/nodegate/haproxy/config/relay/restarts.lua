
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: requests that outlast a restart of the relay. restarts.py has the rules.
--
--   lua.nodegate_await_relay SOCKET  an action: waits until a relay responds there, or none is to be expected
--   lua.nodegate_only_reads          a sample: 1 if all calls of the request's batch may be repeated

do
  local MAX_WAIT_MS = 2020 -- even a busy daemon listens in place of a dead relay within that time
  local START_TIMEOUT_MS = 10 * 1000 -- after that, the request itself waits in the socket's backlog
  local TIMED_OUT = 504
  local FILTERS_LANE = "subscriptions" -- the next relay has the filters, and recognises a repeated poll

  -- Other refusals may not apply to the client, whom `guard.calls` does not know.
  local REFUSED_FOR_ALL = { ["method-denied"] = true, ["method-unknown"] = true }

  -- A connection would prove nothing: a dying process keeps its listener a moment longer than its connections.
  core.register_action("nodegate_await_relay", { "http-req" }, function(_, socket)
    for _ in referrals.relay_tries(MAX_WAIT_MS) do
      local response = core.httpclient():get({ url = "http://relay/alive", dst = "unix@" .. socket, timeout = START_TIMEOUT_MS })
      if response and (response.status == 200 or response.status == TIMED_OUT) then return end
    end
  end, 1)

  core.register_fetches("nodegate_only_reads", function(txn)
    local body = txn.f:req_body() or ""
    txn:set_var(Var.RESEND, body) -- an error needs the calls' ids, after the body has left
    local has_calls = false
    for _, _, decision in string.gmatch(guard.calls(txn:get_var(Var.POOL) or "", body) or "", CALL) do
      local is_repeatable = guard.cut(decision, "idempotent") or guard.cut(decision, "lane") == FILTERS_LANE
      if not (is_repeatable or REFUSED_FOR_ALL[match(decision, "^no%d+|([^|]+)")]) then return 0 end
      has_calls = true
    end
    return has_calls and 1 or 0
  end)
end
