
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: the retries that HAProxy makes without the relay. failover.py has the rules.
--
--   lua.nodegate_no_response    an action: retries a request whose node has closed the connection early, or is
--                               unavailable
--   lua.nodegate_held_back      an action: directs the retry of a request that a node's limits have held back
--   lua.nodegate_record_invalid a sample: present if a third party's response was discarded as invalid; records that,
--                               and directs the retry
--   lua.nodegate_is_stray       a sample: 1 if a retry has ended at a third party, because the chosen node was dead
--   lua.nodegate_transaction    a sample: the hash of the request's transaction, or `-`; absent for other calls
--   lua.nodegate_report_quorum  an action on a response from the relay: records a quorum read's disagreement
--   nodegate outcomes           a command on the runtime socket: returns and resets the counts of calls by outcome

-- Giving a response RETRIED_STATUS makes HAProxy retry, because every lane lists that status in `retry-on`.
local failover = { RETRIED_STATUS = 502 }

do
  -- Retry reasons for a missing, truncated or invalid response. These failures are unrelated to what the call asks for,
  -- so any node may get the next attempt, even a third party's.
  local TRANSPORT = { failed = true, broken = true, invalid = true }
  local CATCHING_UP = { behind = true, older = true }
  -- The usual media types in an Accept header. If a client asks for another one, such as text/html, the node is not
  -- blamed for an invalid response.
  local USUAL_TYPES = { ["*/*"] = true, ["application/json"] = true, ["text/plain"] = true }

  function failover.has_discarded_response(txn)
    return attempts.count(txn, function(attempt) return not TRANSPORT[attempt.reason] end) > 0
  end

  -- True if a retry may go to a third party: a node has returned an error, and the lane has no trusted node. `fault` is
  -- the class of the current response's error, such as "internal", or nil.
  --
  -- The relay's counterpart, `RoutingContext.may_detour_to`, is stricter: it ignores errors that every correct node
  -- would return, such as for a future block.
  function failover.may_detour_to_third_party(txn, fault)
    local errors = attempts.count(txn, function(attempt) return not TRANSPORT[attempt.reason] and not CATCHING_UP[attempt.reason] end)
    if not fault and errors == 0 then return false end
    for _, server in ipairs(servers.balanced(txn.f:be_name())) do
      if is_trusted(txn, server.id) then return false end
    end
    return true
  end

  function failover.is_repeatable(txn)
    return guard.cut(txn:get_var(Var.DECISION) or "", "idempotent") or txn:get_var(Var.TRANSACTION) or txn:get_var(Var.HISTORIC)
  end

  function failover.discard_response(txn)
    txn:set_var(Var.REPLACED, txn.f:srv_name() .. " " .. txn.f:status())
    txn.http:res_set_status(failover.RETRIED_STATUS)
  end

  -- Iterate over the nodes, with the guard's assessment of whether each is recent enough for the request's client. Each
  -- step gives three flags ("0" or "1") and the server's name. The flags say whether:
  -- - the node is neither a backup nor deprioritised;
  -- - it has the client's floor;
  -- - it has just sent the client a result that names no block, such as a balance, which other nodes may be behind.
  local function floor_lines(txn)
    local ticket = txn:get_var(Var.FLOOR)
    local lines = ticket and record.floor(txn.f:be_name(), ticket, "", false) or ""
    return string.gmatch(lines, "\n%d+ (%d) (%d) (%d) %d %d %d ([^\n]+)")
  end

  -- Rank the servers that have the client's floor: 2 if the client has just read from the server, otherwise 1. Return
  -- the ranks by name, and whether all servers have that block, apart from backups and deprioritised ones.
  local function floor_ranks(txn)
    local ranks, all_have_it = {}, true
    for preferred, has_floor, is_open, name in floor_lines(txn) do
      if has_floor == "1" then ranks[name] = 1 + tonumber(is_open) end
      all_have_it = all_have_it and (has_floor == "1" or preferred == "0")
    end
    return ranks, all_have_it
  end

  -- Report to the guard which of the nodes that recently served the client are dead. The relay normally does this, so
  -- it is needed only while the relay is down.
  --
  -- For monotonic reads, the guard accepts another node's response only once it knows how high the client's previous
  -- nodes were. A dead node cannot be asked, so the guard must stop waiting for its height.
  function failover.close_lost_reads(txn)
    local _, tried = attempts.of(txn)
    for _, _, is_open, name in floor_lines(txn) do
      local is_lost = is_open == "1" and (TRANSPORT[tried[name]] or not servers.is_up(txn.f, txn.f:be_name(), name))
      if is_lost then guard.report_unreachable(txn:get_var(Var.POOL), name) end
    end
  end

  -- Choose an untried server for a retry: one whose id is in the optional set `favourites`, or else one with the
  -- client's floor. Return nil if none is left. Otherwise return the server, and whether it is of either kind.
  --
  -- Third parties are eligible only if `takes_third_party` is set, because they could invent a result where correct
  -- nodes return an error.
  function failover.next_server(txn, takes_third_party, favourites)
    local _, tried = attempts.of(txn)
    local ranks, current, best, best_rank = floor_ranks(txn), txn.f:srv_name(), nil, -1
    for _, server in ipairs(servers.ranked(txn:get_var(Var.POOL), servers.balanced(txn.f:be_name()), math.random(1000))) do
      local name = server.name
      local is_eligible = name ~= current and not tried[name] and (takes_third_party or is_trusted(txn, server.id))
      local rank = (ranks[name] or 0) + (favourites and favourites[server.id] and 3 or 0)
      if is_eligible and rank > best_rank and can_serve(txn, name) then best, best_rank = server, rank end
    end
    return best, best_rank > 0
  end

  -- True if a retry can be left to HAProxy, which takes the next node on its hash ring: it is the first retry, and all
  -- nodes suit the request equally. That gives a client the same second node each time, and saves listing the servers.
  local function takes_any_node(txn)
    if txn:get_var(Var.TRIED) or txn:get_var(Var.SERVING) or txn:get_var(Var.REQUIRED) or txn:get_var(Var.UNINDEXED) then return false end
    return select(2, floor_ranks(txn)) and txn.f:nbsrv() > 1
  end

  -- True if the call's timeout has expired, so that HAProxy itself has closed the connection. A call that is too heavy
  -- must not be retried at one node after another.
  local function has_timed_out(txn)
    -- Milliseconds before its deadline at which a call already counts as timed out. HAProxy's timers and its clock
    -- round differently, so a timeout can seem to fire early.
    local CLOCK_MARGIN_MS = 50
    return date_ms(txn) - txn:get_var(Var.ARRIVAL) + CLOCK_MARGIN_MS >= tonumber(guard.cut(txn:get_var(Var.DECISION), "timeout"))
  end

  -- End a request from the relay with a 502 that names the failed node, so that the relay retries elsewhere. Without
  -- this, HAProxy would react to the loss of a reused node connection by closing the relay's connection with no
  -- response.
  --
  -- The response has `Connection: close`, because HAProxy keeps the request's stream until the relay's connection ends,
  -- and would not read another request from that connection.
  function failover.leave_to_executor(txn)
    txn:set_var(Var.REJECTED, 1)
    end_uncached(txn)
    local headers = { [Header.RULE] = { "node-failed" }, connection = { "close" } }
    end_with(txn, txn:reply({ status = failover.RETRIED_STATUS, headers = headers }))
  end

  core.register_action("nodegate_no_response", { "tcp-res" }, function(txn)
    local current, status = txn.f:srv_name(), txn.f:status()
    local is_unavailable = status == 502 or status == 503
    -- Do not retry if the node is still connected: it is only slow, and HAProxy's `inspect-delay` has expired.
    if not is_unavailable and txn.res:may_recv() then
      -- If the headers have arrived but the body is still incomplete, flag the response to be checked later, in the
      -- `http-response` phase.
      if status then txn:set_var(Var.IN_DOUBT, "=") end
      return
    end
    -- A call without an arrival time is the gateway's own. If its response is truncated, just trigger HAProxy's retry:
    -- the result may be passed on to a client, so it must be complete.
    if not txn:get_var(Var.ARRIVAL) then
      if status and not is_unavailable then txn.http:res_set_status(failover.RETRIED_STATUS) end
      return
    end
    if not is_unavailable and has_timed_out(txn) then return end
    -- Choose the retry's node, unless any will do. In a pool with third parties, a request that has only had connection
    -- failures just goes to the next node on HAProxy's hash ring. An explicit choice prefers trusted nodes, so those
    -- few would get all clients of a dead node.
    if not takes_any_node(txn) and (failover.has_discarded_response(txn) or not has_third_parties(txn)) then
      local server = failover.next_server(txn, true)
      if server then servers.steer(txn, server.id) end
    end
    local is_broken = status and not is_unavailable
    attempts.add(txn, current, is_broken and "broken" or "failed")
    txn:unset_var(Var.REPLACED)
    txn:unset_var(Var.STEERED_TO)
    if not status and txn:get_var(Var.UNBUFFERED) and failover.is_repeatable(txn) then return failover.leave_to_executor(txn) end
    if not is_broken then return end
    -- If the request is a transaction, the node may have accepted it before the response broke off.
    txn:set_var(Var.DOUBTFUL, 1)
    failover.discard_response(txn)
  end)

  -- True if the request itself may have caused an unusual response from a correct node or its proxy, so that the node
  -- must not be blamed. Examples are a 206 for a Range header, a 304 for a conditional request, a 413, a 429, or HTML
  -- for `Accept: text/html`.
  local function may_be_provoked(txn, status)
    if status // 100 == 4 or status == 206 or status == 304 or status == 503 then return true end
    for value in string.gmatch("\n" .. (txn:get_var(Var.HEADERS) or ""), "\naccept:([^\r]*)") do
      for name in string.gmatch(string.gsub(string.lower(value), ";[^,]*", ""), "[^,%s]+") do
        if not USUAL_TYPES[name] then return true end
      end
    end
    return false
  end

  -- True if the current response is a third party's, and HAProxy has discarded it as invalid (see
  -- backend/screening.py). Also note the node as a suspect, unless the request itself may have provoked that response.
  -- If another node then serves the request, the invalid response counts against the suspect.
  function failover.suspect_if_invalid(txn)
    local server, status = match(txn:get_var(Var.INVALID) or "", "^(%S+) (%d+)$")
    if server ~= txn.f:srv_name() or txn.f:status() ~= failover.RETRIED_STATUS then return false end
    -- If the request is a transaction, the node may have accepted it despite the invalid response.
    txn:set_var(Var.DOUBTFUL, 1)
    if not may_be_provoked(txn, tonumber(status)) then txn:set_var(Var.SUSPECTS, (txn:get_var(Var.SUSPECTS) or " ") .. server .. " ") end
    return true
  end

  -- Record a third party's invalid response, and steer the retry. The next node is a trusted one if possible: the
  -- proxies of other third parties may refuse the same request.
  core.register_fetches("nodegate_record_invalid", function(txn)
    if not failover.suspect_if_invalid(txn) then return end
    -- For the gateway's own calls, which have no arrival time, HAProxy chooses the retry's node by itself.
    if not txn:get_var(Var.ARRIVAL) then return "yes" end
    local server = failover.next_server(txn, true)
    if server then servers.steer(txn, server.id) end
    attempts.add(txn, txn.f:srv_name(), "invalid")
    txn:unset_var(Var.REPLACED)
    txn:unset_var(Var.STEERED_TO)
    if not failover.is_repeatable(txn) then return "yes" end
    if txn:get_var(Var.UNBUFFERED) then txn:set_var(Var.REJECTED, 1) else guard.count(txn.f:be_name(), txn.f:srv_name(), "redispatched", "-") end
    return "yes"
  end)

  -- Choose an untried node for the retry of a request that exceeded a node's rate limit, quota or allowlist. HAProxy's
  -- own retries would alternate between two nodes, which may both be at their limits.
  core.register_action("nodegate_held_back", { "tcp-res" }, function(txn)
    if not txn:get_var(Var.ARRIVAL) or txn:get_var(Var.PINNED) then return end
    local server = failover.next_server(txn, not failover.has_discarded_response(txn) or failover.may_detour_to_third_party(txn))
    if not server then return end
    servers.steer(txn, server.id)
    attempts.add(txn, txn.f:srv_name(), "failed")
    txn:unset_var(Var.STEERED_TO)
    if txn:get_var(Var.UNBUFFERED) and failover.is_repeatable(txn) then txn:set_var(Var.REJECTED, 1) end
  end)

  -- Return 1 if a retry has unintentionally reached a third party, so that HAProxy refuses the response; otherwise 0.
  -- HAProxy can redispatch a retry to any node if the intended one is dead.
  --
  -- A third party is acceptable if it was deliberately chosen, or is the client's sticky node. The first node whose
  -- response was discarded, apart from transport failures, is assumed to be the sticky node.
  core.register_fetches("nodegate_is_stray", function(txn)
    if is_trusted(txn, txn.f:srv_id()) or txn.f:srv_name() == txn:get_var(Var.NEXT_SERVER) then return 0 end
    if txn.f:srv_name() == txn:get_var(Var.PINNED) then return 0 end
    if failover.may_detour_to_third_party(txn) then return 0 end
    for _, attempt in ipairs((attempts.of(txn))) do
      if not TRANSPORT[attempt.reason] then return attempt.server == txn.f:srv_name() and 0 or 1 end
    end
    return 0
  end)

  core.register_fetches("nodegate_transaction", function(txn)
    return guard.transaction(txn:get_var(Var.POOL), txn:get_var(Var.DECISION) or "", txn.f:req_body() or "")
  end)

  core.register_action("nodegate_report_quorum", { "http-res" }, function(txn)
    guard.count("pool_" .. txn:get_var(Var.POOL), "-", "quorum", txn.f:res_fhdr(Header.QUORUM))
  end)

  core.register_cli({ "nodegate", "outcomes" }, "nodegate outcomes: take the counts of calls by server, outcome and method", function(applet)
    applet:send(guard.take_counts())
  end)
end
