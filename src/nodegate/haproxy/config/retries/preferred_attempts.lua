
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: monitors the attempts of a request that `prefer_trusted` may have sent to a trusted node
-- instead of its client's sticky node. preference.py has the rules, and referrals.lua explains LANE.
--
-- A *streamed* call is too large to be retried. A node is *in doubt* if it has recently failed `prefer_trusted` calls
-- (`preference.state_of`). To *move* a call is to abandon its attempt, and retry it on another node.
--
--   lua.nodegate_avoid_failing LANE    an action: keeps a streamed call away from its client's sticky node, if that is
--                                      a failing trusted node
--   lua.nodegate_watch_attempt LANE    an action: records when an attempt starts, and when it will be overdue
--   lua.nodegate_abandon_attempt LANE  an action on an overdue attempt: waits longer, and may then direct a retry and
--                                      set txn.abandoned
--   lua.nodegate_count_preferred       an action on the last response: counts which trusted nodes have served or failed

do
  -- The minimum wait after which a call at a trusted node counts as overdue. It moves to another node this early only
  -- if its node has recently failed other calls.
  local OVERDUE_MS = 4000
  -- The minimum wait before a call moves away from a trusted node without recent failures. A move cancels an attempt
  -- that may be about to succeed, so the wait is as long as possible for clients that give up after ten seconds.
  local MOVE_MS = 7000
  -- The longest wait before a call moves to another node, in a lane where HAProxy can retry only during the first two
  -- seconds (hedging.py).
  local READ_LANE_MOVE_MS = 1900
  -- The lookup of the client's sticky node begins this long before a call is to move there, because it may have to ask
  -- the relay.
  local SEARCH_MS = 400
  -- A response within this time counts as prompt. It shows that the call is not heavy.
  local PROMPT_MS = 2000
  local RESPONSE_POLL_MS = 50
  -- A request with one of these variables has a need that the client's sticky node may not meet.
  local SPECIAL_NEEDS = { Var.REQUIRED, Var.HISTORY_LANE, Var.MAY_HIDE_GAP }
  -- Failures and overdue calls are counted by client. Clients are hashed into this many slots, which bounds the number
  -- of counters.
  local CLIENT_SLOTS = 64
  -- The retry reasons that do not count as a trusted node's failure, because its lag or its pruning explains them.
  local EXCUSED = { behind = true, older = true, pruned = true }

  -- HTTP statuses with which a node or its proxy declines a call, although another node may take it.
  local DECLINING_STATUSES = { [401] = true, [402] = true, [403] = true, [408] = true, [429] = true, [504] = true }
  -- The classes in a policy's error table with which a node declines a call. The next table maps GraphQL's error codes
  -- to faults.
  local DECLINING_CLASSES = { ["rate-limit"] = true, timeout = true }
  local GRAPHQL_FAULTS = { INTERNAL_SERVER_ERROR = "internal", REQUEST_TIMEOUT = "refused" }
  -- The gRPC status codes that count as the node's failure, each with the name of its fault.
  local GRPC_FAULTS = {
    ["1"] = "refused", -- CANCELLED
    ["2"] = "internal", -- UNKNOWN
    ["4"] = "refused", -- DEADLINE_EXCEEDED
    ["7"] = "refused", -- PERMISSION_DENIED
    ["8"] = "refused", -- RESOURCE_EXHAUSTED
    ["12"] = "unsupported", -- UNIMPLEMENTED
    ["13"] = "internal", -- INTERNAL
    ["14"] = "refused", -- UNAVAILABLE
    ["15"] = "internal", -- DATA_LOSS
    ["16"] = "refused", -- UNAUTHENTICATED
  }

  -- Return the current attempt's server name, its start time, and the milliseconds after which it is overdue.
  local function watched(txn)
    local server, started, wait_limit = match(txn:get_var(Var.WATCHED) or "", "^(%S+) (%d+) (%d+)$")
    return server, tonumber(started), tonumber(wait_limit)
  end

  -- Return the input of the guard's latency functions (guard/latency/binding.zig) for an attempt that began at
  -- `started`.
  local function timed_request(txn, started)
    return concat({ txn.f:srv_name(), txn:get_var(Var.POOL), started, txn:get_var(Var.DECISION) }, "|")
  end

  local function longest_wait(txn) return tonumber(guard.cut(txn:get_var(Var.DECISION), "timeout")) // 2 end

  -- Return the milliseconds after which the call is overdue at a trusted node. The limit is higher if the guard knows
  -- that the method is slow on other nodes too. At least half of the method's timeout is left for the next node.
  local function wait_limit_of(txn, lane)
    local longest = longest_wait(txn)
    local measured = tonumber(guard.wait_limit(timed_request(txn, 0)) or "")
    -- Use the longest limit if the method's latency is unknown and the call cannot move: no other node will show
    -- whether the method is slow everywhere.
    if not preference.is_movable(txn) and not measured then return longest end
    local least = lane.hurried and READ_LANE_MOVE_MS - SEARCH_MS or OVERDUE_MS
    return math.min(math.max(least, measured or 0), longest)
  end

  -- Return the time until which the current attempt may wait at a trusted node without recent failures.
  local function move_deadline(txn, lane)
    local _, started, wait_limit = watched(txn)
    local delay = lane.hurried and READ_LANE_MOVE_MS or MOVE_MS
    return started + math.max(wait_limit, math.min(delay, longest_wait(txn)))
  end

  local function is_lost(attempt) return attempt.reason == "failed" or attempt.reason == "broken" end

  -- True if the current attempt gets a timer, after which the call may move to another node. A call gets none once an
  -- attempt has ended without a complete response, so it is moved at most once.
  local function is_timed(txn, lane, wait_limit)
    if not preference.applies(txn) or not has_third_parties(txn) or not is_trusted(txn, txn.f:srv_id()) then return false end
    if lane.hurried and wait_limit > READ_LANE_MOVE_MS then return false end
    for _, need in ipairs(SPECIAL_NEEDS) do
      if txn:get_var(need) then return false end
    end
    return attempts.count(txn, is_lost) == 0
  end

  local function class_of(txn) return guard.cut(txn:get_var(Var.DECISION), "class") end

  local function client_slot(txn) return txn.c:crc32(guard.cut(txn:get_var(Var.DECISION), "client") or "", 1) % CLIENT_SLOTS end

  local function count(txn, server, name, ...) guard.count("pool_" .. txn:get_var(Var.POOL), server, name, concat({ class_of(txn), ... }, " ")) end

  -- Count a failure of the trusted `server`. `witness` is the server that has served the call instead, or `-` if there
  -- is none.
  local function count_failure(txn, server, reason, witness)
    if not preference.applies(txn) then return end
    -- Ignore the failure of a call that is too large to retry. No other node has confirmed that the call is valid, and
    -- any client could avoid that check by making its calls large.
    if witness == "-" and txn:get_var(Var.DIVERTED) == "streamed" then return end
    count(txn, server, "preferred-failed", reason, client_slot(txn), witness)
  end

  local function has_graphql_errors(txn)
    return guard.form(txn:get_var(Var.POOL)) == "rest" and match(txn.f:res_body() or "", '"errors"%s*:%s*%[%s*{') ~= nil
  end

  -- Return the name of the fault, such as "refused", if the response declines the call, as for a rate limit or timeout;
  -- otherwise nil or false. This covers the responses that the usual check for node errors would pass on to the client.
  function preference.fault_of(txn)
    local f, pool, status = txn.f, txn:get_var(Var.POOL), txn.f:status()
    if DECLINING_STATUSES[status] then return "refused" end
    if status == failover.RETRIED_STATUS then return end
    local grpc_status = f:res_hdr("grpc-status")
    if grpc_status then return GRPC_FAULTS[grpc_status] end
    local body = f:res_body() or ""
    if guard.form(pool) == "jsonrpc" then
      local class = guard.error_class(pool, status, body)
      return DECLINING_CLASSES[class] and "refused"
    end
    -- Classify a 500 here, such as a proxy's error page, because gRPC lanes have no other check for node errors.
    if status == 500 and guard.classify(txn:get_var(Var.DECISION), f:be_name(), status, body) == "internal" then return "internal" end
    for code in string.gmatch(has_graphql_errors(txn) and body or "", '"code"%s*:%s*"([%u_]+)"') do
      if GRAPHQL_FAULTS[code] then return GRAPHQL_FAULTS[code] end
    end
  end

  -- Ask the relay for the name of the client's sticky server; nil if that fails.
  local function ask_for_own_server(txn, lane)
    local instruction = referrals.refer(txn, lane, { cause = "own_node" }) or {}
    return match(instruction.own_node or "", " (%S+)$")
  end

  -- Send a call that is too large to retry to another node, if its client's sticky node is a failing trusted node. The
  -- call could not leave that node later, and the node may still be busy with other clients' calls.
  core.register_action("nodegate_avoid_failing", { "http-req" }, function(txn, ...)
    local pool, decision = txn:get_var(Var.POOL), txn:get_var(Var.DECISION)
    local failing, stand_in = {}, nil
    for _, server in ipairs(servers.ranked(pool, servers.balanced(txn.f:be_name()), math.random(1000))) do
      if preference.state_of(pool, decision, server.name) or preference.is_closing(txn, server.name) then
        failing[server.name] = true
      elseif not stand_in and can_serve(txn, server.name) then
        stand_in = server.name
      end
    end
    if not next(failing) or not stand_in then return end
    if failing[ask_for_own_server(txn, referrals.lane_of(...)) or ""] then txn:set_var(Var.NEXT_SERVER, stand_in) end
  end, 4)

  -- Two tables of times for this thread, by backend and server. `streamed_until` says until when the last gRPC call
  -- that is too large to retry may need its connection. `served_at` says when the server last returned a result
  -- promptly.
  local streamed_until, served_at = {}, {}
  -- Return a table key for the current backend and server. The separator must not be a slash: fetches such as
  -- `srv_conn` overwrite the slash in their argument `BACKEND/SERVER`, and Lua stores equal strings only once.
  local function connection_key(txn) return txn.f:be_name() .. "|" .. txn.f:srv_name() end

  -- True while the node is connected, and HAProxy has nothing to pass on to the client.
  local function is_waiting(txn, lane)
    if not txn.res:may_recv() then return false end
    -- A gRPC call stops waiting once its response has headers, because the first message may follow much later.
    return not txn.f:status() or (not lane.grpc and is_held_back(txn))
  end

  local function is_in_doubt(txn) return preference.state_of(txn:get_var(Var.POOL), txn:get_var(Var.DECISION), txn.f:srv_name()) ~= nil end

  -- Wait for the response until `deadline`, or until `should_stop(txn)`. Return true if the attempt is still waiting.
  local function await_response(txn, lane, deadline, should_stop)
    while is_waiting(txn, lane) do
      local left = deadline - date_ms(txn)
      if left <= 0 or should_stop(txn) then return true end
      core.msleep(math.min(left, RESPONSE_POLL_MS))
    end
    return false
  end

  -- True if the node has recently served other gRPC calls promptly, and has no recent failures. Moving this call to
  -- another node would close the HTTP/2 connection that those calls share with it.
  local function is_serving_others(txn)
    return date_ms(txn) - (served_at[connection_key(txn)] or 0) < OVERDUE_MS and not is_in_doubt(txn)
  end

  -- Prepare to close the attempt's HTTP/2 connection: send new calls that are too large to retry elsewhere, because
  -- they would keep it in use. Do nothing and return false if the connection is serving other calls.
  local function prepare_closing(txn)
    if is_serving_others(txn) then return false end
    preference.note_closing(txn)
    return true
  end

  -- True if the attempt's HTTP/2 connection may be closed. It must stay open while a call that is too large to retry
  -- may be using it, because that call would fail. HAProxy retries all others.
  local function may_close_connection(txn)
    return prepare_closing(txn) and date_ms(txn) >= (streamed_until[connection_key(txn)] or 0)
  end

  -- Return the name of the client's sticky server; nil if it is unknown.
  local function own_server(txn, lane)
    local id = guard.home_of(txn:get_var(Var.POOL), txn:get_var(Var.DECISION))
    local home = id > 0 and servers.with_id(txn.f:be_name(), id)
    local known = home and home:get_name() or nil
    -- Rely on the guard's record only if it names a third party. It may name a trusted node merely because that has
    -- taken the client's last transaction.
    if known and not is_trusted(txn, id) then return known end
    return ask_for_own_server(txn, lane) or known
  end

  -- Return the server to which an overdue call may move; nil if it must stay. `own` names its client's sticky server.
  local function destination_of(txn, own)
    -- A call that is already at its client's sticky node moves only if that node has recently failed calls. Other
    -- clients' `prefer_trusted` calls may have overloaded the node, and its own clients must not suffer from that.
    if own == txn.f:srv_name() then return is_in_doubt(txn) and failover.next_server(txn, true) or nil end
    -- A read of prunable data normally stays, because the sticky node may have pruned the data. It does leave a node
    -- with recent failures, because in GraphQL every query counts as such a read, even a dry run.
    if txn:get_var(Var.HISTORIC) and not is_in_doubt(txn) then return end
    local backend, _, tried = txn.f:be_name(), attempts.of(txn)
    if not own or tried[own] or not servers.is_up(txn.f, backend, own) or not can_serve(txn, own) then return end
    for _, server in ipairs(servers.balanced(backend)) do
      if server.name == own then return server end
    end
  end

  -- Wait until an overdue call should leave its node, then choose the retry's node and return true. Return false if the
  -- call stays at its node.
  local function await_move(txn, lane)
    local deadline = move_deadline(txn, lane)
    if not await_response(txn, lane, deadline - SEARCH_MS, is_in_doubt) then return false end
    local own = own_server(txn, lane)
    if not await_response(txn, lane, deadline, is_in_doubt) then return false end
    local server = destination_of(txn, own)
    if not server then return false end
    -- In a very large pool, all classes of calls share the lane in which HAProxy can retry for only two seconds. That
    -- limit is no reason to move anything but a read, such as a payment, away from a healthy node.
    if lane.hurried and class_of(txn) ~= "read" and not is_in_doubt(txn) then return false end
    local latest = select(2, watched(txn)) + longest_wait(txn)
    if lane.grpc and (not await_response(txn, lane, latest, may_close_connection) or is_serving_others(txn)) then return false end
    servers.steer(txn, server.id)
    txn:set_var(Var.NEXT_SERVER, server.name)
    if txn:get_var(Var.UNBUFFERED) and server.name == own then preference.note_move(txn) end
    return true
  end

  local function stall_reason(txn) return txn.f:status() and "broken" or "failed" end

  core.register_action("nodegate_watch_attempt", { "tcp-res" }, function(txn, ...)
    local current, previous = txn.f:srv_name(), watched(txn)
    if current == previous and not txn:get_var(Var.ABANDONED) then return end
    -- Record the previous attempt as failed if no rule has done so. In some lanes, such as those for gRPC, HAProxy
    -- retries after a lost connection without running any rule.
    local _, tried = attempts.of(txn)
    if previous and not tried[previous] then attempts.add(txn, previous, "failed") end
    local lane = referrals.lane_of(...)
    local wait_limit = wait_limit_of(txn, lane)
    if lane.grpc and txn:get_var(Var.DIVERTED) == "streamed" then streamed_until[connection_key(txn)] = date_ms(txn) + MOVE_MS end
    txn:set_var(Var.WATCHED, concat({ current, date_ms(txn), wait_limit }, " "))
    txn:unset_var(Var.ABANDONED)
    txn:unset_var(Var.HEDGE_AT)
    if is_timed(txn, lane, wait_limit) then txn:set_var(Var.HEDGE_DELAY, wait_limit) end
  end, 4)

  core.register_action("nodegate_abandon_attempt", { "tcp-res" }, function(txn, ...)
    local current, lane = txn.f:srv_name(), referrals.lane_of(...)
    txn:unset_var(Var.HEDGE_AT)
    if not is_waiting(txn, lane) then return end
    count(txn, current, "preferred-overdue", client_slot(txn))
    if not preference.is_movable(txn) then
      local is_stalled = await_response(txn, lane, move_deadline(txn, lane), is_in_doubt)
      if is_stalled then count_failure(txn, current, stall_reason(txn), "-") end
      return
    end
    if #attempts.of(txn) >= lane.retries or txn.f:nbsrv() < 2 then return end
    if lane.grpc then prepare_closing(txn) end
    if not await_move(txn, lane) then return end
    local has_begun, reason = txn.f:status() ~= nil, stall_reason(txn)
    attempts.add(txn, current, reason)
    txn:unset_var(Var.REPLACED)
    txn:unset_var(Var.STEERED_TO)
    -- If the request is a transaction, the node may have accepted it.
    txn:set_var(Var.DOUBTFUL, 1)
    if not has_begun and txn:get_var(Var.UNBUFFERED) then failover.leave_to_executor(txn) end
    if has_begun then failover.discard_response(txn) end
    txn:set_var(Var.ABANDONED, reason)
  end, 4)

  -- Classify the response: return "ok" for a result, the name of the fault for a node's error, and "client" for any
  -- other error.
  local function outcome_of(txn)
    local f = txn.f
    local outcome = guard.classify(txn:get_var(Var.DECISION), f:be_name(), f:status(), f:res_body() or "")
    if outcome ~= "ok" and outcome ~= "client" then return outcome end
    local is_error = (f:res_hdr("grpc-status") or "0") ~= "0" or has_graphql_errors(txn)
    return preference.fault_of(txn) or (is_error and "client") or outcome
  end

  core.register_action("nodegate_count_preferred", { "http-res" }, function(txn)
    local current, started, wait_limit = watched(txn)
    if current ~= txn.f:srv_name() or txn:get_var(Var.REJECTED) then return end
    local outcome, elapsed = outcome_of(txn), date_ms(txn) - started
    local is_at_trusted = is_trusted(txn, txn.f:srv_id())
    if outcome ~= "ok" then
      local is_failure = outcome and outcome ~= "client" and not EXCUSED[outcome]
      if is_failure and is_at_trusted and not preference.is_movable(txn) then count_failure(txn, current, outcome, "-") end
      return
    end
    if is_at_trusted then
      if elapsed <= PROMPT_MS then served_at[connection_key(txn)] = date_ms(txn) end
      if preference.applies(txn) then count(txn, current, "preferred-served") end
    else
      guard.record_stand_in(timed_request(txn, started))
    end
    -- Do not blame the earlier nodes if the call was slow on this node too, because it may just be heavy.
    if elapsed > math.max(PROMPT_MS, wait_limit // 2) then return end
    local members = core.backends[txn.f:be_name()].servers
    for server, reason in pairs(select(2, attempts.of(txn))) do
      local is_at_fault = server ~= current and not EXCUSED[reason] and members[server]
      if is_at_fault and is_trusted(txn, members[server]:get_puid()) then count_failure(txn, server, reason, current) end
    end
  end)
end
