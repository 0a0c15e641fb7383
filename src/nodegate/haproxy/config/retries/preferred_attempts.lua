
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: watches the attempts of a request that the preference for trusted nodes may have diverted.
-- preference.py has the rules, and referrals.lua explains LANE.
--
--   lua.nodegate_avoid_failing LANE    an action: keeps a streamed call away from a failing trusted sticky node
--   lua.nodegate_watch_attempt LANE    an action: notes an attempt's start, and limits the wait at a trusted node
--   lua.nodegate_abandon_attempt LANE  an action at that limit: directs the retry, and sets txn.abandoned
--   lua.nodegate_count_preferred       an action on the last response: counts which trusted nodes have served or failed

do
  -- The least time that a trusted node gets for a call. It is below the ten seconds after which many clients give up.
  local MIN_WAIT_LIMIT_MS = 4000
  -- The limit in a lane where HAProxy can retry only during the first two seconds (hedging.py).
  local HURRIED_WAIT_LIMIT_MS = 1900
  local STREAMED_POLL_MS = 50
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

  -- Return the server of the current attempt, its start, and the time that a trusted node gets for the call.
  local function watched(txn)
    local server, started, wait_limit = match(txn:get_var(Var.WATCHED) or "", "^(%S+) (%d+) (%d+)$")
    return server, tonumber(started), tonumber(wait_limit)
  end

  -- Return the input of the guard's latency functions (guard/latency/binding.zig) for an attempt that began at `started`.
  local function timed_request(txn, started)
    return concat({ txn.f:srv_name(), txn:get_var(Var.POOL), started, txn:get_var(Var.DECISION) }, "|")
  end

  local function longest_wait(txn) return tonumber(guard.cut(txn:get_var(Var.DECISION), "timeout")) // 2 end

  -- Return the milliseconds after which the call has waited too long at a trusted node. That is longer if the guard
  -- knows the method to be slow on other nodes too. At least half of the method's timeout is left for the next node.
  local function wait_limit_of(txn, lane)
    local longest = longest_wait(txn)
    local measured = tonumber(guard.wait_limit(timed_request(txn, 0)) or "")
    -- For a call that cannot move, no other node will show whether an unmeasured method is slow everywhere.
    if not preference.is_movable(txn) and not measured then return longest end
    return math.min(math.max(MIN_WAIT_LIMIT_MS, measured or 0), lane.hurried and HURRIED_WAIT_LIMIT_MS or longest, longest)
  end

  local function class_of(txn) return guard.cut(txn:get_var(Var.DECISION), "class") end

  -- Count a failure of the trusted `server`. `witness` is the server that has then served the call, or `-`.
  local function count_failure(txn, server, reason, witness)
    if not preference.applies(txn) then return end
    -- Any client can make a call too large to repeat, and so avoid the check by another node.
    if witness == "-" and txn:get_var(Var.DIVERTED) == "streamed" then return end
    local client = txn.c:crc32(guard.cut(txn:get_var(Var.DECISION), "client") or "", 1) % CLIENT_SLOTS
    guard.count("pool_" .. txn:get_var(Var.POOL), server, "preferred-failed", concat({ class_of(txn), reason, client, witness }, " "))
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
    local instruction = referrals.refer(txn, referrals.lane_of(...), { cause = "own_node" }) or {}
    if failing[match(instruction.own_node or "", "%S+$") or ""] then txn:set_var(Var.NEXT_SERVER, stand_in) end
  end, 4)

  -- By backend and server, the time until which this thread's last streamed gRPC call may need its connection.
  local streamed_until = {}
  local function connection_key(txn) return txn.f:be_name() .. "/" .. txn.f:srv_name() end

  -- Wait while a streamed call may share the attempt's HTTP/2 connection. Closing that connection would fail such a
  -- call, whereas HAProxy retries the others. New streamed calls go elsewhere meanwhile.
  local function await_streamed_calls(txn)
    preference.note_closing(txn)
    local limit = select(2, watched(txn)) + longest_wait(txn)
    while not txn.f:status() and txn.res:may_recv() and date_ms(txn) < math.min(limit, streamed_until[connection_key(txn)] or 0) do
      core.msleep(STREAMED_POLL_MS)
    end
  end

  core.register_action("nodegate_watch_attempt", { "tcp-res" }, function(txn, ...)
    local current, previous = txn.f:srv_name(), watched(txn)
    if current == previous and not txn:get_var(Var.ABANDONED) then return end
    -- In some lanes, such as those for gRPC, HAProxy retries after a lost connection without running any rule.
    local _, tried = attempts.of(txn)
    if previous and not tried[previous] then attempts.add(txn, previous, "failed") end
    local lane = referrals.lane_of(...)
    local wait_limit = wait_limit_of(txn, lane)
    if lane.grpc and txn:get_var(Var.DIVERTED) == "streamed" then streamed_until[connection_key(txn)] = date_ms(txn) + MIN_WAIT_LIMIT_MS end
    txn:set_var(Var.WATCHED, concat({ current, date_ms(txn), wait_limit }, " "))
    txn:unset_var(Var.ABANDONED)
    txn:unset_var(Var.HEDGE_AT)
    if has_third_parties(txn) and is_trusted(txn, txn.f:srv_id()) then txn:set_var(Var.HEDGE_DELAY, wait_limit) end
  end, 4)

  core.register_action("nodegate_abandon_attempt", { "tcp-res" }, function(txn, ...)
    local f, current = txn.f, txn.f:srv_name()
    txn:unset_var(Var.HEDGE_AT)
    local lane = referrals.lane_of(...)
    if lane.grpc and preference.is_movable(txn) and not f:status() then await_streamed_calls(txn) end
    local has_begun = f:status() ~= nil
    -- A gRPC response may begin long before its first message.
    if has_begun and (lane.grpc or not is_held_back(txn)) then return end
    local reason = has_begun and "broken" or "failed"
    if not preference.is_movable(txn) then return count_failure(txn, current, reason, "-") end
    if #attempts.of(txn) >= lane.retries or f:nbsrv() < 2 then return end
    if preference.applies(txn) then preference.steer(txn, current) end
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
    if not is_at_trusted then
      guard.record_stand_in(timed_request(txn, started))
    elseif preference.applies(txn) then
      guard.count("pool_" .. txn:get_var(Var.POOL), current, "preferred-served", class_of(txn))
    end
    -- A call that is slow here too may just be heavy.
    if 2 * elapsed > wait_limit then return end
    local members = core.backends[txn.f:be_name()].servers
    for server, reason in pairs(select(2, attempts.of(txn))) do
      local is_at_fault = server ~= current and not EXCUSED[reason] and members[server]
      if is_at_fault and is_trusted(txn, members[server]:get_puid()) then count_failure(txn, server, reason, current) end
    end
  end)
end
