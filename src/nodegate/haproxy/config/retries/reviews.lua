
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: asks the relay about a doubtful response, and carries out the relay's instruction. failover.py
-- has the rules, and referrals.lua explains LANE.
--
--   lua.nodegate_review CHECK LANE   an action: runs CHECK on a response, while HAProxy can still retry
--   lua.nodegate_correct_status      an action: changes a 4xx status to 200 if the body has a JSON-RPC result
--   lua.nodegate_finish LANE         an action on the last response, after a retry or an unfinished check: completes
--                                    the checks, and carries out the relay's instruction
--   lua.nodegate_resend LANE         an action: has the relay resend a request if the internal frontend that rewrites
--                                    requests could not connect to the node
--   lua.nodegate_confirm LANE        an action: turns "already known" for a resent transaction into a success

do
  local BODY_POLLS, BODY_POLL_MS = 20, 5
  local UNAVAILABLE = "no node is known to have the newest block, try again soon"
  local NO_HISTORY = "the nodes with the oldest data are unavailable, try again later"
  -- The value of txn.in_doubt for a node's response that is not accepted yet: HAProxy has not finished checking it, or
  -- has yet to carry out the relay's decision on it.
  local REFERRED = "="
  -- HTTP statuses with which a node refuses a call. Other rules handle them, so they are never corrected to 200.
  local REFUSALS = { [401] = true, [402] = true, [403] = true, [425] = true, [429] = true }

  local function has_whole_body(txn)
    local length = txn.f:res_body_len() or 0
    if length == 0 then return txn.f:res_hdr("content-length") == "0" end
    return length >= txn.f:res_body_size()
  end

  -- Change a 4xx status to 200 if the body has a JSON-RPC result. Client libraries would take the response for a
  -- failure without reading it, and the other checks would skip it.
  local function correct_status(txn)
    local f, status = txn.f, txn.f:status()
    if status // 100 ~= 4 or REFUSALS[status] or guard.form(txn:get_var(Var.POOL)) ~= "jsonrpc" then return end
    for _ = 1, BODY_POLLS do
      if guard.has_result(f:res_body() or "") then return txn.http:res_set_status(200) end
      if has_whole_body(txn) then return end
      core.msleep(BODY_POLL_MS)
    end
  end

  core.register_action("nodegate_correct_status", { "tcp-res" }, correct_status)

  -- ---- Response checks. For a doubtful response, each returns the fields to send to the relay.

  local checks = {}

  -- Ask the guard how complete the response to a lookup (such as of a transaction by hash) is, and which nodes may have
  -- a better result. Return that as fields for the relay. The guard also remembers which items the responding node has
  -- and lacks.
  local function read_lookups(txn)
    local f = txn.f
    local is_diverted = (txn:get_var(Var.NEXT_SERVER) or f:srv_name()) ~= f:srv_name()
    local ids, is_usable, grades, lacks_old, needs_heads, lacks_sent = guard.alternatives(f:be_name(), txn:get_var(Var.DECISION), txn:get_var(Var.LOOKUPS), f:srv_id(), f:status(), f:res_body() or "", is_diverted)
    return { alternatives = ids, is_usable = is_usable, grades = grades, may_be_old = lacks_old, needs_heads = needs_heads, lacks_sent = lacks_sent }
  end

  -- Whether the responding node may have missed an old transaction that another node would find, because that node has
  -- a longer transaction index, although it keeps fewer blocks.
  local function may_be_unindexed(txn, found) return found.may_be_old and txn:get_var(Var.LONGER_INDEXES) ~= nil end

  function checks.lookup(txn)
    if not txn:get_var(Var.LOOKUPS) then return end
    local found = read_lookups(txn)
    -- Do not search other nodes if the relay has pinned the request, because it wants this very node's response.
    if txn:get_var(Var.PINNED) then return end
    found.lacks_old_item = found.may_be_old and txn:get_var(Var.HISTORY_LANE) ~= nil
    if found.alternatives ~= "" or found.lacks_old_item or found.needs_heads or found.lacks_sent then return found end
    if may_be_unindexed(txn, found) then return found end
  end

  function checks.fault(txn, is_counted)
    local f = txn.f
    local function classify() return guard.classify(txn:get_var(Var.DECISION) or "", f:be_name(), f:status(), f:res_body() or "", txn:get_var(Var.RESEND) or "") end
    local outcome, method, needs_more, _, unmatched = classify()
    if not outcome then return end
    -- Unless the guard's converter has already done so, wait for the body and count the call's outcome in the
    -- node's statistics.
    if not is_counted then
      for _ = 1, BODY_POLLS do
        if not needs_more or has_whole_body(txn) then break end
        core.msleep(BODY_POLL_MS)
        outcome, method, needs_more, _, unmatched = classify()
      end
      guard.count(f:be_name(), f:srv_name(), outcome, method)
      if unmatched then guard.count(f:be_name(), f:srv_name(), "unmatched", unmatched) end
    end
    -- Successes and clients' errors need no retry, and HAProxy retries on 502 and 503 by itself.
    if outcome == "ok" or outcome == "client" or f:status() == 502 or f:status() == 503 then return end
    -- If the request is a transaction, the node may have accepted it before the internal error.
    if outcome == "internal" then txn:set_var(Var.DOUBTFUL, 1) end
    if failover.is_repeatable(txn) then return { fault = outcome } end
  end

  function checks.elsewhere(txn)
    local length = math.tointeger(tonumber(txn.f:res_hdr("content-length") or ""))
    return failover.is_repeatable(txn) and { cause = "fault", fault = "elsewhere", length = length }
  end

  -- The check for a response which says that the node is not ready. The node has not executed the call, so even a call
  -- that is not idempotent may be retried on another node.
  function checks.unready() return { cause = "fault", fault = "elsewhere", is_repeatable = true } end

  -- The check for any error of a trusted node, in a request that went there only to follow a transaction. The relay
  -- decides whether the node has declined the request, as for a rate limit.
  function checks.declined(txn)
    local f, grpc_status = txn.f, txn.f:res_hdr("grpc-status")
    if not txn:get_var(Var.DIVERTED) or not failover.is_repeatable(txn) or not is_trusted(txn, f:srv_id()) then return end
    local body = f:res_body() or ""
    local is_ok = guard.classify(txn:get_var(Var.DECISION), f:be_name(), f:status(), body) == "ok"
    if f:status() == failover.RETRIED_STATUS or (is_ok and (grpc_status or "0") == "0" and not match(body, '"errors"')) then return end
    -- If the request is a transaction, the node may have accepted it before its own timeout.
    txn:set_var(Var.DOUBTFUL, 1)
    return { grpc_status = grpc_status }
  end

  function checks.invalid(txn) return failover.is_repeatable(txn) and { cause = "fault", fault = "invalid" } end

  -- Check whether a node's response may lack pruned data. Return the fields with which to ask the relay about it, or
  -- nil to accept it.
  --
  -- In the `tcp-response` phase (`is_inspecting`), the relay is asked only if HAProxy's rules have found a sign of
  -- pruning, such as a null result. Those rules miss a response that arrives after that phase, so the relay is then
  -- asked about every read of prunable data.
  function checks.history(txn, _, is_inspecting)
    local may_lack = not is_inspecting or txn:get_var(Var.MAY_LACK) == txn.f:srv_name()
    local is_discarded = txn.f:status() == failover.RETRIED_STATUS
    if not txn:get_var(Var.HISTORIC) or not may_lack or is_discarded or txn:get_var(Var.PINNED) then return end
    return { history_lane = "history" }
  end

  function checks.unfilled(txn) return txn.f:status() == 200 and { cause = "history" } end

  function checks.range(txn)
    if txn.f:status() ~= 200 then return end
    if txn:get_var(Var.INDEXED) then return { logs_method = guard.logs_method(txn:get_var(Var.POOL)) } end
    if not has_block(txn, txn.f:srv_name()) then return {} end
  end

  function checks.older(txn, is_older_already)
    local status = txn.f:status()
    local has_outcome = status == 200 or (status == 500 and txn:get_var(Var.TRANSACTION))
    if not txn:get_var(Var.FLOOR) or not has_outcome or not (is_older_already or is_older(txn)) then return end
    return txn:get_var(Var.LOOKUPS) and read_lookups(txn) or {}
  end

  local function reads_pending(txn) return tonumber(guard.cut(txn:get_var(Var.DECISION), "newest") or 0) == PENDING_BLOCK end

  -- Return the message with which to refuse a referred response if the relay does not decide on it; nil or false if the
  -- response cannot mislead the client.
  local function doubt_about(txn, referral)
    local cause = referral.cause
    if cause == "older" then
      failover.close_lost_reads(txn)
      -- Another node does not know the client's pending transactions.
      referral.can_retry = referral.can_retry and not reads_pending(txn)
      return is_older(txn) and UNAVAILABLE
    end
    if cause == "range" then return referral.logs_method and referrals.NOT_INDEXED or UNAVAILABLE end
    -- Only the relay can count a list of blobs.
    if cause == "fault" then return referral.fault == "elsewhere" and referral.status == 200 and UNAVAILABLE end
    -- Nodes of the form `command` do not report their history, so none is known to keep more.
    if cause == "history" and referral.pool then
      return txn:get_var(Var.MAY_LACK) == referral.server and referral.form ~= "command" and not referral.is_just_sent and NO_HISTORY
    end
    if cause ~= "lookup" then return end
    local id = tonumber(txn.f:srv_id())
    local is_pruned = referral.lacks_old_item and not (referrals.least_pruned(txn)[id] and is_trusted(txn, id))
    if is_pruned or may_be_unindexed(txn, referral) then return NO_HISTORY end
    return referral.alternatives ~= "" and not referral.is_usable and UNAVAILABLE
  end

  local function describe_response(txn, lane, referral, is_inspecting)
    local f = txn.f
    referral.server = f:srv_name()
    referral.status = f:status()
    referral.text = f:res_body()
    referral.is_whole = has_whole_body(txn)
    local is_kept = failover.is_repeatable(txn) ~= nil
    referral.is_repeatable = referral.is_repeatable or is_kept
    local has_request = is_inspecting and is_kept and not txn:get_var(Var.UNBUFFERED)
    referral.can_retry = has_request and #attempts.of(txn) < lane.retries
    referral.is_hurried = is_inspecting and lane.hurried
  end

  -- Ask the relay what to do with a node's response. If the whole body has arrived, first free this request's share of
  -- the node's `maxconn`. The relay may call the same node to decide, and would otherwise queue behind this request.
  local function refer_response(txn, lane, referral)
    local f = txn.f
    if has_whole_body(txn) then guard.release_slot(txn[0], f:be_name(), f:srv_name(), f:queue(f:be_name()) > 0) end
    return referrals.refer(txn, lane, referral)
  end

  local function retry(txn, instruction)
    if txn:get_var(Var.FLOOR) then txn:set_var(Var.FORMER_FLOOR, txn:get_var(Var.FLOOR)) end
    referrals.take_variables(txn, instruction)
    servers.steer(txn, math.tointeger(tonumber(instruction.server_id)))
    if instruction.is_blameless then guard.count(txn.f:be_name(), txn.f:srv_name(), "redispatched", "-") end
    failover.discard_response(txn)
  end

  local function kept_instruction(txn)
    local instruction = txn:get_priv()
    if instruction and instruction.server == txn.f:srv_name() then return instruction end
  end

  -- Run the check `name` on a node's response. If it fails, ask the relay what to do. Return true if no further check
  -- should run.
  --
  -- A retry by HAProxy is triggered at once. Other decisions, such as to replace the response, are saved for the
  -- `http-response` phase. That phase also repeats the check if HAProxy's `inspect-delay` expires while the relay
  -- decides.
  --
  -- - `is_inspecting`: HAProxy is in its `tcp-response` rules, and so can still retry.
  -- - `is_checked`: the calling rule's condition has already counted the node's error, or found the response stale.
  local function review(txn, lane, name, is_inspecting, is_checked)
    if kept_instruction(txn) then return true end
    for _, is_rechecked in ipairs({ false, true }) do
      local referral = checks[name](txn, is_checked and not is_rechecked, is_inspecting)
      if not referral then return false end
      referral.cause = referral.cause or name
      referral.is_rechecked = is_rechecked
      describe_response(txn, lane, referral, is_inspecting)
      txn:set_var(Var.IN_DOUBT, REFERRED)
      local instruction = refer_response(txn, lane, referral) or referrals.without_relay(txn, referral, doubt_about(txn, referral))
      local action = instruction.action
      instruction.server = referral.server
      instruction.is_fault = referral.fault ~= nil
      if action == "proceed" or action == "recheck" or action == "retry" then txn:unset_var(Var.IN_DOUBT) end
      if action == "proceed" then return false end
      if instruction.tried then txn:set_var(Var.TRIED, instruction.tried) end
      if action == "retry" then retry(txn, instruction) elseif action ~= "recheck" then txn:set_priv(instruction) end
      if instruction.tried then attempts.log(txn) end
      if action ~= "recheck" then return true end
    end
  end

  core.register_action("nodegate_review", { "tcp-res" }, function(txn, name, ...)
    review(txn, referrals.lane_of(...), name, true, true)
  end, 5)

  -- Restore the HTTP status of a response that was set to 502 to trigger a retry, when HAProxy had no retry left.
  -- Remove it from the discarded attempts, and flag it to be checked again.
  local function restore_response(txn, status)
    txn.http:res_set_status(status)
    txn:set_var(Var.TRIED, (string.gsub(txn:get_var(Var.TRIED), " ?#?%d* ?%S+$", "")))
    txn:unset_var(Var.STEERED_TO)
    txn:set_var(Var.IN_DOUBT, REFERRED)
    -- Restore the monotonic-read state of the original attempt. The state prepared for the retry is newer, and would
    -- let this response pass on the strength of blocks that its node imported only afterwards.
    if txn:get_var(Var.FORMER_FLOOR) then txn:set_var(Var.FLOOR, txn:get_var(Var.FORMER_FLOOR)) end
  end

  -- Run all checks on a response in the `http-response` phase, if they were not completed in the `tcp-response` phase,
  -- for example because the node responded too late.
  local function review_again(txn, lane)
    local doubt = txn:get_var(Var.IN_DOUBT)
    local is_uninspected = doubt == txn.f:srv_name()
    if doubt ~= REFERRED and not is_uninspected then return end
    correct_status(txn)
    if (kept_instruction(txn) or {}).action == "defer" then txn:set_priv(nil) end
    for _, name in ipairs({ "lookup", "fault", "declined", "history", "range", "older" }) do
      if review(txn, lane, name, false, name == "fault" and not is_uninspected) then return end
    end
  end

  -- Accept the response, and update the statistics of its retries. If the relay has fetched it only to compare it with
  -- another node's, instead set a header that says how completely each requested item was found.
  local function accept(txn)
    if not txn:get_var(Var.REFERRED) then
      if txn:get_var(Var.TRIED) then attempts.conclude(txn, txn.f:status(), txn.f:res_body() or "") end
    elseif txn:get_var(Var.LOOKUPS) then
      txn.http:res_set_header(Header.GRADES, read_lookups(txn).grades or "")
    end
  end

  local function node_reply(txn, instruction)
    local text = instruction.text or ""
    local reply = txn:reply({ status = tonumber(instruction.status) })
    -- `txn:reply` and `set_body` would cut a compressed or binary body off at its first zero byte.
    reply.body = text
    for name, value in string.gmatch(instruction.headers or "", "([^:\n]+): ([^\n]*)") do reply:add_header(name, value) end
    local id, server = match(instruction.responder or "", "^(%d+) (%S+)")
    if id then txn:set_var(Var.RESPONDER, id .. " " .. server) end
    -- For monotonic reads, report the block in this replacement response to the guard as seen by the client. The usual
    -- rule for that has not run if the relay fetched the response from a pinned node or the least-pruned nodes' lane.
    local ticket = id and txn:get_var(Var.HISTORIC) and referrals.waived_ticket(txn)
    if ticket then guard.floor_check(id .. "||=behind|" .. ticket, server, text) end
    if instruction.resent_to then txn:set_var(Var.RESENT_TO, instruction.resent_to) end
    if not reply.headers[Header.RULE] then txn:set_var(Var.VERDICT, "served") end
    attempts.log(txn)
    attempts.conclude(txn, reply.status, text)
    return reply
  end

  local function error_reply(txn, message)
    local body, status = referrals.error_body(txn, message)
    local headers = { ["content-type"] = { "application/json" }, ["cache-control"] = { "no-store" }, [Header.RULE] = { "block-unavailable" } }
    return txn:reply({ status = status, body = body .. "\n", headers = headers })
  end

  -- True if the response is an error for a single call (not a batch), and so contains no chain data that could be
  -- stale.
  local function is_only_error(txn)
    local outcome, method, _, is_null = guard.classify(txn:get_var(Var.DECISION), txn.f:be_name(), txn.f:status(), txn.f:res_body() or "")
    return outcome ~= "ok" and method ~= "batch" and not is_null
  end

  -- True if a response that the relay wants retried is safe to give to the client should no retry follow: it is not
  -- stale, and omits no blocks of a requested range.
  --
  -- A node's error for a single call is always safe, and is deliberately not checked for staleness. That check would
  -- record that the client has read from the failing node, so the retry's node would first have to reach the failing
  -- node's height.
  local function may_reach_client(txn, instruction)
    if (instruction.is_fault or txn:get_var(Var.TRANSACTION)) and is_only_error(txn) then return true end
    return not (checks.range(txn) or checks.older(txn))
  end

  core.register_action("nodegate_finish", { "http-res" }, function(txn, ...)
    local lane = referrals.lane_of(...)
    local discarded, status = match(txn:get_var(Var.REPLACED) or "", "^(.+) (%d+)$")
    if discarded == txn.f:srv_name() and txn.f:status() == failover.RETRIED_STATUS then
      if match(txn:get_var(Var.TRIED), "=broken$") then
        if failover.is_repeatable(txn) then txn:set_var(Var.REJECTED, 1) end
        return act.INVALID
      end
      restore_response(txn, tonumber(status))
    end
    -- A third party's invalid response is normally retried in the `tcp-response` phase. One that arrived too late for
    -- that is handled here.
    local is_invalid = failover.suspect_if_invalid(txn)
    if is_invalid then review(txn, lane, "invalid", false) else review_again(txn, lane) end
    local instruction = kept_instruction(txn)
    if is_invalid and not instruction then return act.DENY end
    if not instruction then
      if not txn:get_var(Var.REJECTED) then accept(txn) end
      return
    end
    if instruction.action == "repeat" and instruction.tried then
      txn:set_var(Var.REJECTED, 1)
      txn:set_var(Var.ADVICE, instruction.advice or "")
    end
    if is_invalid and instruction.action ~= "respond" then return act.DENY end
    -- Lua cannot replace a gRPC response. A rule in monotonic.py refuses stale ones instead.
    if lane.grpc then return end
    end_uncached(txn)
    if instruction.action ~= "respond" and not instruction.refusal then
      -- The rejected response must not be cached, or the retry would get it again.
      txn:unset_var(Var.CACHE)
      if may_reach_client(txn, instruction) then return end
      instruction.refusal = UNAVAILABLE
    end
    end_with(txn, instruction.refusal and error_reply(txn, instruction.refusal) or node_reply(txn, instruction))
  end, 4)

  -- Have the relay send a request to another node after the connection to the first has failed. That is safe even
  -- though the request is not idempotent, because the first node has not received it.
  core.register_action("nodegate_resend", { "http-res" }, function(txn, ...)
    if failover.is_repeatable(txn) or txn:get_var(Var.HAS_EXECUTOR) or txn:get_var(Var.PINNED) then return end
    local referral = { cause = "unreached", server = txn.f:srv_name(), is_repeatable = true }
    local instruction = refer_response(txn, referrals.lane_of(...), referral)
    if not instruction or instruction.action == "proceed" then return end
    -- The relay has got no response, but the next node may have received the request. So the client must get a 502,
    -- instead of the 503 for a request that reached no node.
    if instruction.action ~= "respond" then return act.DENY end
    txn:set_var(Var.TRIED, instruction.tried)
    end_with(txn, node_reply(txn, instruction))
  end, 4)

  -- ---- Transactions

  -- Build a success response in the same JSON-RPC dialect as the node's error response `failure`. JSON-RPC 1.0 has both
  -- `result` and `error`, and some clients need the final newline.
  local function response_like(failure, id, result)
    local others = string.find(failure, '"result":%s*null') and '"error":null' or '"jsonrpc":"2.0"'
    return "{" .. others .. ',"id":' .. id .. ',"result":' .. result .. "}" .. (match(failure, "\n$") or "")
  end

  core.register_action("nodegate_confirm", { "http-res" }, function(txn, ...)
    local f, pool = txn.f, txn:get_var(Var.POOL)
    local hash, decision = txn:get_var(Var.RESENT), txn:get_var(Var.DECISION)
    local id = guard.cut(decision, "id")
    if hash == "-" or not id or id == NO_ID then return end
    local class = guard.error_class(pool, f:status(), f:res_body() or "")
    if class == "maybe-known" then
      local referral = { cause = "transaction", server = f:srv_name(), transaction_lookup = guard.transaction_lookup(pool, decision) }
      if (refer_response(txn, referrals.lane_of(...), referral) or {}).action == "confirm" then class = "known" end
    end
    if class ~= "known" then return end
    local result = string.gsub(guard.transaction_result(pool, decision) or '"{hash}"', "{hash}", hash)
    local body = response_like(f:res_body(), id, result)
    -- For read-your-writes, tell the guard that this node has the transaction, as if the node itself had returned the
    -- success.
    local lookups = txn:get_var(Var.LOOKUPS)
    if lookups then guard.alternatives(f:be_name(), decision, lookups, f:srv_id(), 200, body) end
    txn:set_var(Var.VERDICT, "served")
    if txn:get_var(Var.TRIED) then attempts.conclude(txn, 200, body) end
    local reply = txn:reply({ status = 200, body = body })
    for name, values in pairs(txn.http:res_get_headers()) do
      local describes_body = name == "connection" or name == "content-encoding" or name == "content-length" or name == "transfer-encoding"
      if not describes_body then reply:add_header(name, values[0]) end
    end
    end_with(txn, reply)
  end, 4)
end
