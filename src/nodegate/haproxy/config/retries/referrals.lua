
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: asks the relay for a routing decision (a *referral*), and applies its instruction.
-- referrals.py has the rules, and contract/referrals.py the fields. LANE stands for the arguments SOCKET RETRIES
-- MAX_BYTES TRAITS.
--
--   lua.nodegate_own_or_trusted LANE   an action: sets txn.next_server to a trusted node if the lane lacks the
--                                      client's sticky node
--   lua.nodegate_select LANE           an action: has the relay choose a node if the guard knows no suitable one

local referrals = { NOT_INDEXED = "the logs of the newest blocks are not available yet, try again soon" }

do
  -- How long to wait for the relay's decision. The first request may start the relay, which takes seconds on a busy
  -- machine.
  local RELAY_TIMEOUT_MS = 10 * 1000
  -- How long HAProxy keeps trying to connect to the relay before it decides alone. If the relay has crashed, this is
  -- normally enough for the daemon to take over its socket.
  local RELAY_WAIT_MS = 120
  -- How long HAProxy keeps trying to reach the relay for a call such as eth_getLogs. Only the relay can check that a
  -- node has indexed the logs, so the call may fail without it. The wait is therefore long enough even for a busy
  -- daemon to take over the socket of a crashed relay.
  local LOG_CHECK_WAIT_MS = 1020
  -- The backoff delays before each try to reach the relay.
  local RELAY_DELAYS_MS = { 0, 20, 100, 300, 300, 300, 500, 500 }
  local RELAY_IS_FULL, NO_SUCH_NODE = 429, 404

  -- The HAProxy variables that are sent with a routing question to the relay, and that its reply may overwrite. Each
  -- key is the field's name in both messages.
  local EXCHANGED = { ahead = Var.NEXT_SERVER, own_node = Var.OWN_NODE, steered_to = Var.STEERED_TO, indexed = Var.INDEXED, unindexed = Var.UNINDEXED }
  -- The HAProxy variables that are sent with a routing question to the relay, each in a field of the same name.
  local SENT = {
    "pool", "decision", "target", "headers", "peer", "connection", "lookups", "transaction", "required", "history_lane",
    "has_executor", "may_hide_gap", "referred", "tried", "pinned", "serving", "doubtful", "resent", "waited",
    "diverted", "preference",
  }

  function referrals.lane_of(socket, retries, max_bytes, traits)
    local lane = { socket = socket, retries = tonumber(retries), max_bytes = max_bytes }
    for trait in string.gmatch(traits, "[^,]+") do lane[trait] = true end
    return lane
  end

  -- An iterator that sleeps before each try to reach the relay. It ends before it would have slept more than
  -- `max_wait_ms`.
  function referrals.relay_tries(max_wait_ms)
    local try, slept = 0, 0
    return function()
      try = try + 1
      local delay = RELAY_DELAYS_MS[try]
      if not delay or slept + delay > max_wait_ms then return end
      slept = slept + delay
      if delay > 0 then core.msleep(delay) end
      return try
    end
  end

  -- Return the names of the servers that a request has tried or been assigned to, separated by spaces. The relay must
  -- get their state even in a large pool, where it gets only a subset of the nodes.
  local function named_in(referral)
    local named = { match(referral.own_node or "", "%S+$") }
    for _, field in ipairs({ "server", "pinned", "ahead", "serving", "tried", "preference" }) do
      for word in string.gmatch(referral[field] or "", "[^ ,>]+") do named[#named + 1] = match(word, "^[^#=]+") end
    end
    return concat(named, " ")
  end

  local function describe_request(txn, lane, referral)
    for _, name in ipairs(SENT) do referral[name] = referral[name] or txn:get_var(Var[string.upper(name)]) end
    for name, variable in pairs(EXCHANGED) do referral[name] = txn:get_var(variable) end
    local f, pool = txn.f, referral.pool
    referral.backend = f:be_name()
    referral.retries = lane.retries
    referral.max_reply_bytes = lane.max_bytes
    referral.is_sticky = lane.sticky
    referral.is_paid = lane.paid
    referral.verb = f:method()
    referral.request_id = f:unique_id()
    referral.client = txn:get_var(Var.CLIENT) or txn:get_var(Var.SESS_CLIENT)
    -- A hash key of only digits is a random number, which means that the client has no sticky session.
    referral.affinity = match(tostring(txn:get_var(Var.OWN_KEY) or txn:get_var(Var.HASH_KEY) or ""), ".*%D.*")
    local ticket = txn:get_var(Var.FLOOR)
    if ticket and not match(ticket, "^old") then referral.ticket = ticket end
    if referral.server then referral.body = txn:get_var(Var.RESEND) end
    if referral.lookups then referral.is_just_sent, referral.awaited = guard.is_just_sent(referral.lookups) end
    referral.is_just_sent = txn:get_var(Var.HISTORIC) and referral.is_just_sent
    referral.named = named_in(referral)
    referral.form = guard.form(pool)
    referral.heights = guard.get_heights(pool)
    referral.head_field, referral.head_requests = guard.head_requests(pool)
    referral.block_field, referral.block_call = guard.block_call(pool)
  end

  -- POST `body` to the relay. Return the status, and the response's body if it is complete. HAProxy's HTTP client does
  -- not report a truncated body itself.
  local function post(socket, body, timeout)
    local headers = { [Header.REFERRAL] = { "1" }, ["content-length"] = { tostring(#body) } }
    local response = core.httpclient():post({ url = "http://relay/", dst = "unix@" .. socket, timeout = timeout, headers = headers, body = body })
    if not response then return end
    local length = response.status == 200 and response.headers["content-length"]
    return response.status, length and #(response.body or "") == tonumber(length[0]) and response.body
  end

  -- Ask the relay for a routing decision, and return its instruction; nil if the relay is down or overloaded. If the
  -- relay crashes before it responds, HAProxy asks again, which is safe because the question is idempotent.
  function referrals.refer(txn, lane, referral)
    -- HAProxy never asks the relay about the relay's own calls, which it recognises by their missing arrival time.
    if not txn:get_var(Var.ARRIVAL) then return end
    describe_request(txn, lane, referral)
    local timeout = RELAY_TIMEOUT_MS + (referral.server and tonumber(guard.cut(referral.decision, "timeout")) or 0)
    local needs_members = referral.tried or referral.preference or (referral.server and referral.cause ~= "range")
    for _ in referrals.relay_tries(referral.logs_method and LOG_CHECK_WAIT_MS or RELAY_WAIT_MS) do
      record.write(txn.f, referral, referral, needs_members)
      local started = now_ms()
      local status, body = post(lane.socket, record.encode(referral), timeout)
      if body then
        local instruction = record.decode(body)
        if instruction.has_late_node then guard.record_late_logs(referral.pool) end
        if instruction.waited then txn:set_var(Var.WAITED, instruction.waited) end
        return instruction
      end
      if status == RELAY_IS_FULL or now_ms() - started >= RELAY_TIMEOUT_MS then return end
    end
  end

  -- Return a copy of the request's monotonic-read state with which the guard accepts even a response that is older than
  -- what the client has seen (`Route.old` in guard/routing/monotonic.zig). Return nil if monotonic reads do not apply.
  function referrals.waived_ticket(txn)
    local ticket = txn:get_var(Var.FLOOR)
    return ticket and (string.gsub(ticket, "^%a+", "old"))
  end

  function referrals.take_variables(txn, instruction)
    for name, variable in pairs(EXCHANGED) do
      local value = instruction[name]
      if value == "-" then txn:unset_var(variable) elseif value then txn:set_var(variable, value) end
    end
    local ticket = instruction.ticket
    if ticket == "-" then ticket = referrals.waived_ticket(txn) end
    if ticket then txn:set_var(Var.FLOOR, ticket) end
  end

  -- Return the body and HTTP status of an error response with `message`. Outside JSON-RPC, the body has the fields that
  -- clients of IRI, HORNET and beacon nodes read.
  function referrals.error_body(txn, message)
    local pool = txn:get_var(Var.POOL)
    if guard.form(pool) ~= "jsonrpc" then return string.format('{"code":503,"message":"%s","error":"%s"}', message, message), 503 end
    local calls, is_batch = calls_of(txn, pool)
    local errors = concat(errors_for(calls, '{"code":-32603,"message":"' .. message .. '"}'), ",")
    return is_batch and "[" .. errors .. "]" or errors, 200
  end

  -- The depth of the last block that the request reads, and whether that block is final. A batch always has depth 0,
  -- because only the relay works out which blocks its calls read.
  local function depth_of(txn)
    local decision = txn:get_var(Var.DECISION)
    local block = guard.cut(decision, "id") ~= BATCH_ID and guard.required_block(decision)
    if not block then return 0 end
    local head, final = match(guard.get_heights(txn:get_var(Var.POOL)), "^(%-?%d+)" .. ("|%d+"):rep(6) .. "|(%-?%d+)")
    return tonumber(head) - block, block <= tonumber(final)
  end

  -- Return the name of the method for logs, such as eth_getLogs, if the request may read logs so recent that some nodes
  -- have not indexed them; otherwise nil or false.
  local function checked_logs_method(txn)
    return txn:get_var(Var.READS_LOGS) and depth_of(txn) < MAX_INDEXING_BLOCKS and guard.logs_method(txn:get_var(Var.POOL))
  end

  -- The set of ids of the servers with the most history, if the request may need them.
  function referrals.least_pruned(txn)
    local lane, ids = txn:get_var(Var.HISTORY_LANE) or ((txn:get_var(Var.MAY_LACK) or txn:get_var(Var.MAY_HIDE_GAP)) and "history"), {}
    for _, server in ipairs(lane and servers.balanced("pool_" .. txn:get_var(Var.POOL) .. ":" .. lane) or {}) do ids[server.id] = true end
    return ids
  end

  -- The one rule for a referral that the relay does not take, in the form of its instruction: the best node that HAProxy
  -- knows gets the request. A node's error is retried once, and then reaches the client. A response that may mislead is
  -- retried while nodes and retries last, and then refused. A wrong guess is safe, because each response is checked.
  --
  -- `doubt` is the message for that refusal; nil if the response cannot mislead. Before an attempt, it says that no
  -- response could be checked.
  function referrals.without_relay(txn, referral, doubt)
    local favourites = referrals.least_pruned(txn)
    for id in string.gmatch(next(favourites) and "" or referral.alternatives or "", "%d+") do favourites[tonumber(id)] = true end
    local server, is_better = failover.next_server(txn, failover.may_detour_to_third_party(txn, referral.fault), favourites)
    if not referral.server then
      local moves = server and (is_better or txn:get_var(Var.REQUIRED) or txn:get_var(Var.TRIED)) and not txn:get_var(Var.PINNED)
      return { refusal = doubt, ahead = moves and server.name }
    end
    local is_worth_retry = doubt or (referral.fault and not failover.has_discarded_response(txn))
    if is_worth_retry and server and referral.can_retry then
      local reason = referral.fault or ((referral.cause == "older" or referral.cause == "range") and "older" or "behind")
      local tried = (txn:get_var(Var.TRIED) or "") .. " " .. referral.server .. "=" .. reason
      return { action = "retry", server_id = server.id, tried = tried, is_blameless = not referral.fault }
    end
    -- A transaction may have taken effect, so its response is never refused.
    return doubt and not txn:get_var(Var.TRANSACTION) and { action = "repeat", refusal = doubt } or { action = "proceed" }
  end

  -- Only the relay can check that a node has indexed a block's logs, and knows how many final blocks a node may still be
  -- indexing. Ethereum's are all deeper than this.
  local function doubt_about_logs(txn)
    local depth, is_final = depth_of(txn)
    return not (is_final and depth >= MAX_INDEXING_BLOCKS // 2) and referrals.NOT_INDEXED or nil
  end

  core.register_action("nodegate_select", { "http-req" }, function(txn, ...)
    local lane, is_repeat = referrals.lane_of(...), txn:get_var(Var.TRIED)
    local logs_method = checked_logs_method(txn)
    local needs_body = logs_method or txn:get_var(Var.MAY_HIDE_GAP)
    local is_undecided = txn:get_var(Var.REQUIRED) or txn:get_var(Var.PREFERENCE) or match(txn:get_var(Var.FLOOR) or "", "^ask")
    if not (needs_body or is_repeat or is_undecided) then return end
    if is_repeat then attempts.log(txn) end
    local referral = { cause = "undecided", logs_method = logs_method }
    -- Send the relay the body of a retried request if the pool has third parties, the data may be pruned, or it is a
    -- lookup. The relay reads the calls in it to decide whether a third party may serve them, or whether to wait for a
    -- lagging node.
    local depends_on_calls = is_repeat and (has_third_parties(txn) or txn:get_var(Var.HISTORIC) or txn:get_var(Var.LOOKUPS)) and not txn:get_var(Var.UNBUFFERED)
    if needs_body or depends_on_calls then referral.body = txn.f:req_body() end
    local instruction = referrals.refer(txn, lane, referral)
    if not instruction then
      failover.close_lost_reads(txn)
      instruction = referrals.without_relay(txn, referral, logs_method and doubt_about_logs(txn))
    end
    referrals.take_variables(txn, instruction)
    if instruction.refusal then txn:set_var(Var.UNAVAILABLE, (referrals.error_body(txn, instruction.refusal))) end
    if instruction.action ~= "exhausted" then return end
    -- No node is left for this retry, so keep it out of the access log. The previous attempt's line then stays the
    -- request's last.
    txn:set_loglevel(core.debug)
    end_uncached(txn)
    end_with(txn, txn:reply({ status = NO_SUCH_NODE, headers = { [Header.PICK] = { "0" } } }))
  end, 4)

  core.register_action("nodegate_own_or_trusted", { "http-req" }, function(txn, ...)
    local pool, backend = txn:get_var(Var.POOL), txn.f:be_name()
    if not has_third_parties(txn) or txn:get_var(Var.PINNED) or servers.is_up(txn.f, backend, txn:get_var(Var.NEXT_SERVER) or "?") then return end
    local own_id = guard.home_of(pool, txn:get_var(Var.DECISION))
    if own_id == 0 then referrals.take_variables(txn, referrals.refer(txn, referrals.lane_of(...), { cause = "own_node" }) or {}) end
    own_id = tonumber(match(txn:get_var(Var.OWN_NODE) or "", "^%d+")) or own_id
    local balanced = servers.balanced(backend)
    for _, server in ipairs(balanced) do
      if server.id == own_id then return end
    end
    local best = servers.ranked(pool, balanced, own_id, function(server) return is_trusted(txn, server.id) end)[1]
    if best then txn:set_var(Var.NEXT_SERVER, best.name) end
  end, 4)
end
