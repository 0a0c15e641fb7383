
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: lets requests survive a restart of the relay. restarts.py has the rules.
--
--   lua.nodegate_await_relay SOCKET  an action: waits until the relay responds on SOCKET, or the wait times out
--   lua.nodegate_only_reads          a sample: 1 if all calls of the request's batch may be repeated

do
  -- How long a request waits while the relay's socket refuses connections. That state is brief: when the relay dies,
  -- the daemon takes over its socket and queues connections for the next relay. Even a busy daemon does so within this
  -- time.
  local MAX_WAIT_MS = 2020
  -- How long a starting relay may take to respond. Afterwards the request is sent anyway, and waits in the socket's
  -- backlog.
  local START_TIMEOUT_MS = 10 * 1000
  local TIMED_OUT = 504
  -- The lane of filter calls, such as `eth_getFilterChanges`. They may be repeated after the relay has died, because
  -- the next relay still has the filters, and recognises a repeated poll.
  local FILTERS_LANE = "subscriptions"

  -- The firewall rules that refuse a call whoever sends it. After a crash of the relay, HAProxy retries a batch only if
  -- each call is safe to repeat, or is refused by one of these rules and so never reached a node. Other refusals do not
  -- count, because this check ignores the client, who may be allowed the call.
  local REFUSED_FOR_ALL = { ["method-denied"] = true, ["method-unknown"] = true }

  -- Waits until the relay responds to an HTTP request. Merely connecting would prove nothing: a dying process keeps its
  -- listener a moment longer than its connections.
  core.register_action("nodegate_await_relay", { "http-req" }, function(_, socket)
    for _ in referrals.relay_tries(MAX_WAIT_MS) do
      local response = core.httpclient():get({ url = "http://relay/alive", dst = "unix@" .. socket, timeout = START_TIMEOUT_MS })
      if response and (response.status == 200 or response.status == TIMED_OUT) then return end
    end
  end, 1)

  core.register_fetches("nodegate_only_reads", function(txn)
    local body = txn.f:req_body() or ""
    -- Save the body, because an error response needs the calls' ids after HAProxy has sent the body on.
    txn:set_var(Var.RESEND, body)
    local has_calls = false
    for _, _, decision in string.gmatch(guard.calls(txn:get_var(Var.POOL) or "", body) or "", CALL) do
      local is_repeatable = guard.cut(decision, "idempotent") or guard.cut(decision, "lane") == FILTERS_LANE
      if not (is_repeatable or REFUSED_FOR_ALL[match(decision, "^no%d+|([^|]+)")]) then return 0 end
      has_calls = true
    end
    return has_calls and 1 or 0
  end)
end
