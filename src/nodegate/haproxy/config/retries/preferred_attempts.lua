
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: watches the attempts of a request that the preference for trusted nodes may have diverted.
-- preference.py has the rules, and referrals.lua explains LANE.
--
--   lua.nodegate_avoid_failing LANE    an action: keeps a streamed call away from a failing trusted sticky node
--   lua.nodegate_watch_attempt LANE    an action: notes an attempt's start, and when it is overdue at a trusted node
--   lua.nodegate_abandon_attempt LANE  an action on an overdue attempt: waits longer, and may then direct a retry and
--                                      set txn.abandoned
--   lua.nodegate_count_preferred       an action on the last response: counts which trusted nodes have served or failed

do
  -- The least time after which a call is overdue at a trusted node. It leaves then only if the node is in doubt.
  local OVERDUE_MS = 4000
  -- The least time that a node gets while it is not in doubt. A move cancels an attempt that may be about to succeed, so
  -- this is as long as possible for clients that give up after ten seconds.
  local MOVE_MS = 7000
  -- The last moment for a move in a lane where HAProxy can retry only during the first two seconds (hedging.py).
  local READ_LANE_MOVE_MS = 1900
  -- The search for the client's sticky node begins this long before a move, because it may involve the relay.
  local SEARCH_MS = 400
  -- A node that serves a call within this time shows that the call is not heavy.
  local PROMPT_MS = 2000
  local RESPONSE_POLL_MS = 50
  -- A request with one of these variables has a need that the client's sticky node may not meet.
  local SPECIAL_NEEDS = { Var.REQUIRED, Var.HISTORY_LANE, Var.MAY_HIDE_GAP }
  -- Clients are hashed into this many slots, which bounds the number of counters.
  local CLIENT_SLOTS = 64
  -- Retry reasons that a trusted node's lag or configured history explains.
  local EXCUSED = { behind = true, older = true, pruned = true }

  -- HTTP statuses with which a node or its proxy declines a call, although another node may take it.
  local DECLINING_STATUSES = { [401] = true, [402] = true, [403] = true, [408] = true, [429] = true, [504] = true }
  -- The same for the classes of a policy's error table, and for the codes of GraphQL's errors.
  local DECLINING_CLASSES = { ["rate-limit"] = true, timeout = true }
  local GRAPHQL_FAULTS = { INTERNAL_SERVER_ERROR = "internal", REQUEST_TIMEOUT = "refused" }
  -- The gRPC statuses that blame the node.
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

  -- Return the server of the current attempt, its start, and the time after which it is overdue.
  local function watched(txn)
    local server, started, wait_limit = match(txn:get_var(Var.WATCHED) or "", "^(%S+) (%d+) (%d+)$")
    return server, tonumber(started), tonumber(wait_limit)
  end

  -- Return the input of the guard's latency functions (guard/latency/binding.zig) for an attempt that began at `started`.
  local function timed_request(txn, started)
    return concat({ txn.f:srv_name(), txn:get_var(Var.POOL), started, txn:get_var(Var.DECISION) }, "|")
  end

  local function longest_wait(txn) return tonumber(guard.cut(txn:get_var(Var.DECISION), "timeout")) // 2 end

  -- Return the milliseconds after which the call is overdue at a trusted node. That is later if the guard knows the
  -- method to be slow on other nodes too. At least half of the method's timeout is left for the next node.
  local function wait_limit_of(txn, lane)
    local longest = longest_wait(txn)
    local measured = tonumber(guard.wait_limit(timed_request(txn, 0)) or "")
    -- For a call that cannot move, no other node will show whether an unmeasured method is slow everywhere.
    if not preference.is_movable(txn) and not measured then return longest end
    local least = lane.hurried and READ_LANE_MOVE_MS - SEARCH_MS or OVERDUE_MS
    return math.min(math.max(least, measured or 0), longest)
  end

  -- Return the time until which the current attempt may wait at a trusted node that is not in doubt.
  local function move_deadline(txn, lane)
    local _, started, wait_limit = watched(txn)
    local delay = lane.hurried and READ_LANE_MOVE_MS or MOVE_MS
    return started + math.max(wait_limit, math.min(delay, longest_wait(txn)))
  end

  local function is_lost(attempt) return attempt.reason == "failed" or attempt.reason == "broken" end

  -- True if the current attempt gets a timer. A call that has lost an attempt gets none, so it is moved at most once.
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

  -- Count a failure of the trusted `server`. `witness` is the server that has then served the call, or `-`.
  local function count_failure(txn, server, reason, witness)
    if not preference.applies(txn) then return end
    -- Any client can make a call too large to repeat, and so avoid the check by another node.
    if witness == "-" and txn:get_var(Var.DIVERTED) == "streamed" then return end
    count(txn, server, "preferred-failed", reason, client_slot(txn), witness)
  end

  local function has_graphql_errors(txn)
    return guard.form(txn:get_var(Var.POOL)) == "rest" and match(txn.f:res_body() or "", '"errors"%s*:%s*%[%s*{') ~= nil
  end

  -- Return the fault, such as "refused", of a response that declines the call in a way which the check for node errors
  -- leaves to the client; nil or false for any other response.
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
    -- gRPC lanes have no check for node errors, so a proxy's error page arrives here.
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

  -- A streamed call cannot leave its node. So it avoids a failing trusted node even if that is its client's sticky
  -- node, which may still be working off other clients' calls.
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

  -- By backend and server, the time until which this thread's last streamed gRPC call may need its connection, and
  -- the time of its last prompt result.
  local streamed_until, served_at = {}, {}
  -- The separator is no slash: fetches such as `srv_conn` overwrite it in their argument, and Lua shares equal strings.
  local function connection_key(txn) return txn.f:be_name() .. "|" .. txn.f:srv_name() end

  -- True while the node is connected, and HAProxy has nothing to pass on to the client.
  local function is_waiting(txn, lane)
    if not txn.res:may_recv() then return false end
    -- A gRPC response may begin long before its first message.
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

  -- True if the node is serving other gRPC calls promptly. A move closes the HTTP/2 connection that they share with this one.
  local function is_serving_others(txn)
    return date_ms(txn) - (served_at[connection_key(txn)] or 0) < OVERDUE_MS and not is_in_doubt(txn)
  end

  -- Send new streamed calls elsewhere, because they would keep the attempt's HTTP/2 connection from being closed. Do
  -- nothing and return false while that connection serves other calls.
  local function prepare_closing(txn)
    if is_serving_others(txn) then return false end
    preference.note_closing(txn)
    return true
  end

  -- True if the attempt's HTTP/2 connection may be closed. That would fail a streamed call, whereas HAProxy retries others.
  local function may_close_connection(txn)
    return prepare_closing(txn) and date_ms(txn) >= (streamed_until[connection_key(txn)] or 0)
  end

  -- Return the name of the client's sticky server; nil if it is unknown.
  local function own_server(txn, lane)
    local id = guard.home_of(txn:get_var(Var.POOL), txn:get_var(Var.DECISION))
    local home = id > 0 and servers.with_id(txn.f:be_name(), id)
    local known = home and home:get_name() or nil
    -- A trusted node may be the guard's choice only because it has taken the client's last transaction.
    if known and not is_trusted(txn, id) then return known end
    return ask_for_own_server(txn, lane) or known
  end

  -- Return the server to which an overdue call may move; nil if it must stay. `own` names its client's sticky server.
  local function destination_of(txn, own)
    -- The preference may have overloaded the node with other clients' calls, and its own clients must not pay for that.
    if own == txn.f:srv_name() then return is_in_doubt(txn) and failover.next_server(txn, true) or nil end
    -- The sticky node may have pruned the data. But in GraphQL every query counts as historic, even a dry run.
    if txn:get_var(Var.HISTORIC) and not is_in_doubt(txn) then return end
    local backend, _, tried = txn.f:be_name(), attempts.of(txn)
    if not own or tried[own] or not servers.is_up(txn.f, backend, own) or not can_serve(txn, own) then return end
    for _, server in ipairs(servers.balanced(backend)) do
      if server.name == own then return server end
    end
  end

  -- Wait until an overdue call should leave its node, and direct the retry. Return false if the attempt continues.
  local function await_move(txn, lane)
    local deadline = move_deadline(txn, lane)
    if not await_response(txn, lane, deadline - SEARCH_MS, is_in_doubt) then return false end
    local own = own_server(txn, lane)
    if not await_response(txn, lane, deadline, is_in_doubt) then return false end
    local server = destination_of(txn, own)
    if not server then return false end
    -- A very large pool has one lane for all classes. Its two seconds are no reason to take a payment from a healthy node.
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
    -- In some lanes, such as those for gRPC, HAProxy retries after a lost connection without running any rule.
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

  -- Return "ok" for a result, the fault for a node's error, and "client" for any other error.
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
    -- A call that is slow here too may just be heavy.
    if elapsed > math.max(PROMPT_MS, wait_limit // 2) then return end
    local members = core.backends[txn.f:be_name()].servers
    for server, reason in pairs(select(2, attempts.of(txn))) do
      local is_at_fault = server ~= current and not EXCUSED[reason] and members[server]
      if is_at_fault and is_trusted(txn, members[server]:get_puid()) then count_failure(txn, server, reason, current) end
    end
  end)
end
