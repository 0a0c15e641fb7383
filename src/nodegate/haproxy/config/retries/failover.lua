
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: failover on what a response contains. failover.py has the rules, and explains the mechanism.
--
--   lua.nodegate_no_response      an action: retries a request whose node has closed the connection early, or is unavailable
--   lua.nodegate_held_back        an action: directs the retry of a request that a node's limits have held back
--   ${NODEGATE_INSPECTED}         a sample: present if the native binding has found no fault in the current response
--   lua.nodegate_failover         an action on any other response: after a fault, retries the request on another node
--   lua.nodegate_retry_elsewhere  the same for any response, without blaming its node
--   lua.nodegate_retry_on_floor   the same, with a SOCKET, for one that is too old: waits for a node with the client's floor
--   ${NODEGATE_LOOKUPS}           a sample: the value for txn.lookups, if the current request is a lookup or a write
--   ${NODEGATE_FOUND_ELSEWHERE}   a sample: absent if the native binding knows no better node for the current lookup
--   lua.nodegate_retry_lookup     an action on a lookup's response: retries "not found" on a node that may have it
--   lua.nodegate_retry_pruned     the same for a call that has left txn.history_lane: retries on a node of that lane
--   lua.nodegate_finish_retry     an action on the last response: if HAProxy could not retry, leaves that to the executor
--   lua.nodegate_conclude         an action on the response that the client gets after a retry: see attempts.lua
--   lua.nodegate_select           an action, with a SOCKET and RETRIES: chooses the node for a request that the executor repeats
--   lua.nodegate_is_stray         a sample: 1 if a retry has ended at a third party, because the chosen node was dead
--   lua.nodegate_own_or_trusted   an action, with a SOCKET: sets txn.ahead to a trusted node if the lane lacks the client's own
--   lua.nodegate_pick             an action on a request from the relay: chooses its node
--   lua.nodegate_report_quorum    an action on a response from the relay: records a quorum read's disagreement
--   lua.nodegate_server_name      a converter, with a BACKEND: from the id of a server to its name, unless it is draining
--   nodegate outcomes             a command on the runtime socket: the counts since it was last used

guard.setenv("NODEGATE_INSPECTED", native and "status,nodegate_inspect" or "var(txn.never_set)")
guard.setenv("NODEGATE_LOOKUPS", native and "var(" .. Var.DECISION .. "),nodegate_lookups" or "lua.nodegate_lookups")
guard.setenv("NODEGATE_FOUND_ELSEWHERE", native and "status,nodegate_alternatives" or "status")

local reachable_servers -- (backend): the servers that take its requests now, each with its `name`
local least_pruned -- (txn): the least-pruned nodes' servers by name, also those that are down; none while all have the same history

do
  local RETRIED_STATUS = 502 -- in every lane's `retry-on`
  -- Nodes that may fail one request for the same reason. An internal error may mean that the call crashes nodes.
  local MAX_NODES = { internal = 2, missing = 3, pruned = 3, unsupported = 3, refused = 3, elsewhere = 6, behind = 3, older = 3 }
  -- These say nothing about the call, so only the pool's `retries` limits them, and any node may get the next attempt.
  local TRANSPORT = { failed = true, broken = true }
  local MIN_TRANSPORT_ATTEMPTS = 3 -- of the executor, even if the lane has fewer nodes
  local NO_SUCH_NODE = 404 -- as in failover.py
  local BLAMELESS = { elsewhere = true, behind = true, pruned = true, unsupported = true }
  local BODY_POLLS, BODY_POLL_MS = 20, 5
  local SERVER_LIST_SECONDS = 1
  local MAX_UNCACHED_PICK = 16 -- servers in a lane
  local MAX_SIDE_CANDIDATES = 16
  local MASK = 0xffffffff
  local NO_HISTORY = '{"code":-32603,"message":"the nodes with the oldest data are unavailable, try again later"}'

  local function has_discarded_response(txn)
    return attempts.count(txn, function(attempt) return not TRANSPORT[attempt.reason] end) > 0
  end

  local function is_repeatable(txn)
    return guard.cut(txn:get_var(Var.DECISION) or "", "idempotent") or txn:get_var(Var.TRANSACTION)
  end

  -- A backend's servers that take requests, by name. Cached, because reading a server's state is slow. A list of
  -- at most `max_uncached` servers is read again.
  local lists = {}
  local function servers_of(backend, max_uncached)
    local now, list = core.now().sec, lists[backend]
    if list and #list > (max_uncached or -1) and now - list.at < SERVER_LIST_SECONDS then return list end
    list = { at = now }
    for name, server in pairs(core.backends[backend].servers) do
      local state = server:get_stats()
      if state and state.weight > 0 and (string.find(state.status, "^UP") or state.status == "no check") then
        list[#list + 1] = { name = name, id = state.sid, weight = state.weight, is_backup = state.bck > 0 }
      end
    end
    table.sort(list, function(a, b) return a.name < b.name end)
    lists[backend] = list
    return list
  end

  -- While a backend has a primary, HAProxy's hash selects no backup.
  local function has_primary(servers)
    for _, server in ipairs(servers) do
      if not server.is_backup then return true end
    end
    return false
  end

  function reachable_servers(backend)
    local servers, found = servers_of(backend, MAX_UNCACHED_PICK), {}
    local uses_backups = not has_primary(servers)
    for _, server in ipairs(servers) do
      if uses_backups or not server.is_backup then table.insert(found, server) end
    end
    return found
  end

  -- These servers, best first: primaries, then deprioritised nodes (weight 1), then backups. `seed` rotates each group.
  -- Among those that are no backups, third parties come last.
  local function ranked(txn, servers, seed, accepts)
    local groups, all = { {}, {}, {}, {}, {} }, {}
    for _, server in ipairs(servers) do
      if accepts(server) then
        local group = server.weight == 1 and 2 or 1
        if not is_trusted(txn, server.id) then group = group + 2 end
        table.insert(groups[server.is_backup and #groups or group], server)
      end
    end
    for _, group in ipairs(groups) do
      for index = 1, #group do all[#all + 1] = group[(seed + index) % #group + 1] end
    end
    return all
  end

  -- The SDBM hash of the keys that fall on a server's first point of HAProxy's ring. Early releases of 3.0 to 3.2, such as
  -- Debian 13's, derive it from the id by Bob Jenkins' integer hash.
  local FIRST_PLAIN_PATCH = { ["3.0"] = 13, ["3.1"] = 10, ["3.2"] = 7 }
  local function ring_position(id)
    local branch, patch = string.match(core.get_info().Version, "^(%d+%.%d+)%.?(%d*)")
    if (tonumber(patch) or 0) >= (FIRST_PLAIN_PATCH[branch] or 0) then return id * 4096 end
    id = id + 0x7ed55d16 + (id << 12) & MASK
    id = id ~ 0xc761c23c ~ id >> 19
    id = id + 0x165667b1 + (id << 5) & MASK
    id = (id + 0xd3a2646c ~ id << 9) & MASK
    id = id + 0xfd7046c5 + (id << 3) & MASK
    return (id ~ 0xb55a4f09 ~ id >> 16) * 3221225473 & MASK
  end

  -- A value for txn.hash_key that HAProxy hashes to the server with this id. A retry ignores `use-server`, but hashes again.
  local hash_keys = {}
  local function hash_key_for(id)
    if hash_keys[id] then return hash_keys[id] end
    local FACTOR, position, number = 65599, ring_position(id), 0
    local square = FACTOR * FACTOR & MASK
    while not hash_keys[id] do -- a few hundred rounds, until three more bytes can make up the difference
      number = number + 1
      local prefix, hash = tostring(number), 0
      for index = 1, #prefix do hash = hash * FACTOR + string.byte(prefix, index) & MASK end
      local rest = position - hash * square * FACTOR & MASK
      local high, middle, low = rest // square, rest % square // FACTOR, rest % square % FACTOR
      if math.min(high, middle, low) > 0 and math.max(high, low) < 256 then hash_keys[id] = prefix .. string.char(high, middle, low) end
    end
    return hash_keys[id]
  end

  local names = {} -- of servers, by backend and id
  local function server_with_id(backend, id)
    local servers, key = core.backends[backend].servers, backend .. " " .. id
    local known = names[key] and servers[names[key]]
    if known and tonumber(known:get_puid()) == id then return known end
    names[key] = nil
    for name, server in pairs(servers) do
      if tonumber(server:get_puid()) == id then names[key] = name end
    end
    return names[key] and servers[names[key]]
  end

  core.register_converters("nodegate_server_name", function(id, backend)
    local server = server_with_id(backend, tonumber(id))
    if not server then return end
    local is_draining = server:is_draining()
    if is_draining ~= true and is_draining ~= 1 then return server:get_name() end -- its type depends on HAProxy's version
  end)

  -- A node that lacks the last block of a range would leave out its logs, and a provider may not offer the method.
  local function can_serve(txn, name)
    local serving = txn:get_var(Var.SERVING)
    return has_block(txn, name) and (not serving or string.find("," .. serving .. ",", "," .. name .. ",", 1, true))
  end

  -- The server for the next attempt, if there is one: it is untried, can serve the request, and `accepts(server)`. One that is
  -- known to have the client's floor comes first. With `may_return`, one that was only behind counts as untried.
  local function select_server(txn, accepts, may_return)
    local _, tried = attempts.of(txn)
    local servers = ranked(txn, reachable_servers(txn.f:be_name()), txn.f:rand(1000), function(server)
      local is_untried = not tried[server.name] or (may_return and not attempts.has_failed(txn, server.name))
      return is_untried and accepts(server) and can_serve(txn, server.name)
    end)
    local having = known_to_have_floor(txn)
    for _, server in ipairs(servers) do
      if having[server.name] then return server end
    end
    return servers[1]
  end

  -- True if the node after the current one on HAProxy's ring is as good as any. The client then has the same second node
  -- each time, and the lane's servers need not be listed.
  local function takes_any_node(txn)
    if txn:get_var(Var.TRIED) or txn:get_var(Var.SERVING) or txn:get_var(Var.NO_BLOCK) then return false end
    local _, all_have_it = known_to_have_floor(txn)
    return all_have_it and txn.f:nbsrv() > 1
  end

  local function discard_response(txn)
    txn:set_var(Var.REPLACED, txn.f:srv_name() .. " " .. txn.f:status())
    txn.http:res_set_status(RETRIED_STATUS)
  end

  -- From a `tcp-res` action: retry the request on a trusted node that `accepts(server)`, and return whether there is one.
  -- `fault` is a key of MAX_NODES. A third party could invent a result where correct nodes fail.
  local function retry_elsewhere(txn, fault, accepts)
    local current = txn.f:srv_name()
    -- If the node that a retry was meant for is dead, HAProxy may return to this one. That is no further node.
    local others = attempts.count(txn, function(each) return each.reason == fault and each.server ~= current end)
    if not is_repeatable(txn) or others + 1 >= MAX_NODES[fault] then return end
    if accepts or has_third_parties(txn) or not takes_any_node(txn) then
      local function is_eligible(each)
        return each.name ~= current and is_trusted(txn, each.id) and (not accepts or accepts(each))
      end
      -- The "not found" of a node that was only behind is better than another node's error.
      local server = select_server(txn, is_eligible) or (not BLAMELESS[fault] and select_server(txn, is_eligible, true))
      if not server then return end
      txn:set_var(Var.HASH_KEY, hash_key_for(server.id))
    end
    if BLAMELESS[fault] and not txn:get_var(Var.UNBUFFERED) then guard.count(txn.f:be_name(), current, "redispatched", "-") end
    attempts.add(txn, current, fault)
    discard_response(txn)
    return true
  end

  -- HAProxy has closed the connection itself. A call that is too heavy must not hit one node after another.
  local function has_timed_out(txn)
    local CLOCK_MARGIN_MS = 50 -- timers and dates round differently
    local date_ms = txn.f:date() * 1000 + txn.f:date_us() // 1000 -- `core.now` is another clock than that of txn.arrival
    return date_ms - txn:get_var(Var.ARRIVAL) + CLOCK_MARGIN_MS >= tonumber(guard.cut(txn:get_var(Var.DECISION), "timeout"))
  end

  -- After losing a reused connection, HAProxy would close the executor's too, without naming the node.
  local function report_to_executor(txn)
    txn:set_var(Var.REJECTED, 1)
    end_uncached(txn)
    end_with(txn, txn:reply({ status = RETRIED_STATUS, headers = { [Header.RULE] = { "node-failed" } } }))
  end

  core.register_action("nodegate_no_response", { "tcp-res" }, function(txn)
    local current, status = txn.f:srv_name(), txn.f:status()
    local is_unavailable = status == 502 or status == 503
    if not is_unavailable and txn.res:may_recv() then return end
    if not txn:get_var(Var.ARRIVAL) then -- the gateway's own call, whose response may become a client's
      if status and not is_unavailable then txn.http:res_set_status(RETRIED_STATUS) end
      return
    end
    if not is_unavailable and has_timed_out(txn) then return end
    -- A dead third party's clients are spread over the ring, or they would overload the few trusted nodes.
    if not takes_any_node(txn) and (has_discarded_response(txn) or not has_third_parties(txn)) then
      local server = select_server(txn, function(each) return each.name ~= current end)
      if server then txn:set_var(Var.HASH_KEY, hash_key_for(server.id)) end
    end
    local is_broken = status and not is_unavailable
    attempts.add(txn, current, is_broken and "broken" or "failed")
    txn:unset_var(Var.REPLACED)
    if not status and txn:get_var(Var.UNBUFFERED) and is_repeatable(txn) then return report_to_executor(txn) end
    if not is_broken then return end
    txn:set_var(Var.DOUBTFUL, 1) -- the node may have taken a transaction
    discard_response(txn)
  end)

  -- HAProxy's own retries would alternate between two nodes, which may both be full.
  core.register_action("nodegate_held_back", { "tcp-res" }, function(txn)
    if not txn:get_var(Var.ARRIVAL) or txn:get_var(Var.PINNED) then return end
    local current, takes_third_party = txn.f:srv_name(), not has_discarded_response(txn)
    local server = select_server(txn, function(each)
      return each.name ~= current and (takes_third_party or is_trusted(txn, each.id))
    end)
    if not server then return end
    txn:set_var(Var.HASH_KEY, hash_key_for(server.id))
    attempts.add(txn, current, "failed")
    if txn:get_var(Var.UNBUFFERED) and is_repeatable(txn) then txn:set_var(Var.REJECTED, 1) end
  end)

  local function has_whole_body(txn)
    local length = txn.f:res_body_len() or 0
    if length == 0 then return txn.f:res_hdr("content-length") == "0" end
    return length >= txn.f:res_body_size()
  end

  local function classify(txn)
    local f = txn.f
    return guard.classify(txn:get_var(Var.DECISION) or "", f:be_name(), f:status(), f:res_body() or "")
  end

  function least_pruned(txn)
    local lane = core.backends["pool_" .. txn:get_var(Var.POOL) .. ":" .. (txn:get_var(Var.HISTORY_LANE) or "blocks")]
    return lane and lane.servers or {}
  end

  local function retry_on_least_pruned(txn, fault)
    local members = least_pruned(txn)
    return retry_elsewhere(txn, fault, function(server) return members[server.name] end)
  end

  core.register_action("nodegate_failover", { "tcp-res" }, function(txn)
    local outcome, method, needs_more, _, unmatched = classify(txn)
    if not outcome then return end
    if not native then -- do the converter's work
      for _ = 1, BODY_POLLS do
        if not needs_more or has_whole_body(txn) then break end
        core.msleep(BODY_POLL_MS)
        outcome, method, needs_more, _, unmatched = classify(txn)
      end
      guard.count(txn.f:be_name(), txn.f:srv_name(), outcome, method)
      if unmatched then guard.count(txn.f:be_name(), txn.f:srv_name(), "unmatched", unmatched) end
    end
    local status = txn.f:status()
    if not MAX_NODES[outcome] or status == 502 or status == 503 then return end -- HAProxy retries on these by itself
    if outcome == "internal" then txn:set_var(Var.DOUBTFUL, 1) end -- the node may have taken a transaction first
    if outcome == "pruned" and retry_on_least_pruned(txn, outcome) then return end
    retry_elsewhere(txn, outcome)
  end)

  core.register_fetches("nodegate_lookups", function(txn)
    local f = txn.f
    return guard.lookups(f:be_name(), txn:get_var(Var.DECISION) or "", f:pathq() or "", f:req_body() or "")
  end)

  -- The ids of the servers that may have what the current response has not found, separated by spaces; whether its
  -- results are usable, such as a pending transaction; and whether it lacks something that may be old.
  local function alternatives(txn)
    local f = txn.f
    local is_diverted = (txn:get_var(Var.AHEAD) or f:srv_name()) ~= f:srv_name()
    for poll = 0, BODY_POLLS do
      local is_partial = not native and poll < BODY_POLLS and not has_whole_body(txn) -- the converter has waited
      local ids, is_usable, _, lacks_old = guard.alternatives(f:be_name(), txn:get_var(Var.DECISION), txn:get_var(Var.LOOKUPS), f:srv_id(), f:status(), f:res_body() or "", is_partial, is_diverted)
      if ids then return ids, is_usable, lacks_old end
      core.msleep(BODY_POLL_MS)
    end
  end

  -- HAProxy's retry discards the current response, and stays within the lane. But a usable response must be kept unless
  -- another is better. And a lookup by hash goes to the lane of the least-pruned nodes, while a new block may reach a pruned
  -- node first. And a batch that was retried for one lookup may have lost the results of others, which its earlier node has.
  -- For all three, this leaves the best nodes of `ids` in txn.side_lookup, which monotonic.lua then asks.
  local function choose_side_lookup(txn, ids, is_usable)
    local nodes = {}
    local _, tried = attempts.of(txn)
    for id in string.gmatch(ids, "%d+") do
      for _, server in ipairs(servers_of("pool_" .. txn:get_var(Var.POOL))) do
        local is_candidate = server.id == tonumber(id) and not server.is_backup and can_serve(txn, server.name)
        local was_discarded = tried[server.name] == "behind" and has_batch(txn)
        if is_candidate and #nodes < MAX_NODES.behind - 1 and (is_usable or was_discarded or not is_up(txn, server.name)) then
          table.insert(nodes, id .. " " .. server.name)
        end
      end
    end
    if #nodes == 0 then return end
    txn:set_var(Var.SIDE_LOOKUP, txn.f:srv_name() .. " " .. table.concat(nodes, " "))
  end

  local function is_serving(txn, id)
    for _, server in ipairs(servers_of("pool_" .. txn:get_var(Var.POOL), MAX_UNCACHED_PICK)) do
      if server.id == id then return not attempts.has_failed(txn, server.name) end
    end
    return false
  end

  -- `ids`, followed by those of the pool's other trusted nodes, apart from the dead and the current one. Of a large pool it
  -- adds only some, because each costs a search of the pool.
  local function with_other_nodes(txn, ids, dead_id)
    for _, server in ipairs(servers_of("pool_" .. txn:get_var(Var.POOL))) do
      if count_in(ids, " ") >= MAX_SIDE_CANDIDATES then break end
      local is_listed = string.find(" " .. ids, " " .. server.id .. " ", 1, true)
      local is_other = server.id ~= dead_id and server.id ~= txn.f:srv_id()
      if not is_listed and is_other and is_trusted(txn, server.id) then ids = ids .. server.id .. " " end
    end
    return ids
  end

  core.register_action("nodegate_retry_lookup", { "tcp-res" }, function(txn)
    local ids, is_usable = alternatives(txn)
    if txn:get_var(Var.PINNED) then return end -- the relay wants this node's own response
    if is_usable then return choose_side_lookup(txn, ids, true) end
    local dead_id
    for id in string.gmatch(ids, "%d+") do
      local function accepts(server) return server.id == tonumber(id) end
      -- If an earlier retry was meant for this node and has ended elsewhere, it has just died.
      local has_refused = txn:get_var(Var.TRIED) and txn:get_var(Var.HASH_KEY) == hash_key_for(tonumber(id))
      if not has_refused and retry_elsewhere(txn, "behind", accepts) then return end
      if has_refused or not is_serving(txn, tonumber(id)) then dead_id = tonumber(id) end
    end
    -- Any other node may have got the dead one's block since it was last seen.
    local function is_alive(server) return server.id ~= dead_id end
    if dead_id and retry_elsewhere(txn, "behind", is_alive) then return end
    choose_side_lookup(txn, dead_id and with_other_nodes(txn, ids, dead_id) or ids, false)
  end)

  core.register_action("nodegate_retry_pruned", { "tcp-res" }, function(txn)
    txn:unset_var(Var.NO_HISTORY)
    local members = least_pruned(txn)
    if txn:get_var(Var.PINNED) or members[txn.f:srv_name()] or not select(3, alternatives(txn)) then return end
    for server, reason in pairs(select(2, attempts.of(txn))) do
      if members[server] and reason == "behind" then return end -- it lacks the item too
    end
    if retry_on_least_pruned(txn, "behind") then return end
    local calls, is_batch = calls_of(txn, txn:get_var(Var.POOL))
    local errors = table.concat(errors_for(calls, NO_HISTORY), ",")
    txn:set_var(Var.NO_HISTORY, is_batch and "[" .. errors .. "]" or errors)
  end)

  core.register_action("nodegate_retry_elsewhere", { "tcp-res" }, function(txn) retry_elsewhere(txn, "elsewhere") end)

  core.register_action("nodegate_retry_on_floor", { "tcp-res" }, function(txn, socket)
    if not is_repeatable(txn) or not needs_floor_node(txn, socket) then return end
    local current = txn.f:srv_name()
    local node, ticket = await_live_floor(txn, socket)
    if node and node.server == current then
      -- HAProxy's retry avoids this node, and must not reach a third party instead. The attempt after it returns here.
      local other = select_server(txn, function(each) return each.name ~= current and is_trusted(txn, each.id) end, true)
      node = other or (not has_third_parties(txn) and node)
    end
    if not node then return end
    txn:set_var(Var.FORMER_FLOOR, txn:get_var(Var.FLOOR))
    txn:set_var(Var.FLOOR, ticket)
    txn:set_var(Var.HASH_KEY, hash_key_for(tonumber(node.id)))
    guard.count(txn.f:be_name(), current, "redispatched", "-")
    attempts.add(txn, current, "older")
    discard_response(txn)
  end, 1)

  core.register_action("nodegate_finish_retry", { "http-res" }, function(txn)
    local replaced, status = string.match(txn:get_var(Var.REPLACED) or "", "^(.+) (%d+)$")
    if replaced ~= txn.f:srv_name() or txn.f:status() ~= RETRIED_STATUS then return end
    -- No retry was left, or the request was not buffered.
    if is_repeatable(txn) then txn:set_var(Var.REJECTED, 1) end
    if string.find(txn:get_var(Var.TRIED), "=broken$") then return act.INVALID end
    -- The new ticket holds only for a request that starts after it.
    if string.find(txn:get_var(Var.TRIED), "=older$") then txn:set_var(Var.FLOOR, txn:get_var(Var.FORMER_FLOOR)) end
    txn.http:res_set_status(tonumber(status))
  end)

  core.register_action("nodegate_conclude", { "http-res" }, function(txn)
    if not txn:get_var(Var.REJECTED) then attempts.conclude(txn, txn.f:status(), txn.f:res_body() or "") end
  end)

  -- The name of the server for a repeat; true if load balancing may choose any; false or nil if no attempt is left.
  local function server_for_repeat(txn, socket, retries)
    local list = attempts.of(txn)
    local reason, has_discarded = list[#list].reason, has_discarded_response(txn)
    local alike = attempts.count(txn, function(each) return each.reason == reason end)
    if #list > retries or alike >= (MAX_NODES[reason] or math.huge) then return end
    if not has_discarded then find_own_node(txn, socket) end -- the next one on the ring, if the first has died
    local server = await_floor_elsewhere(txn, socket)
    if server and can_serve(txn, server) then return server end
    local own = own_node(txn)
    server = own and select_server(txn, function(each) return each.name == own.server end)
    server = server or select_server(txn, function(each) return not has_discarded or is_trusted(txn, each.id) end)
    if server then return server.name end
    -- The only node may have caught up, or just have closed an idle connection.
    return reason == "older" or (TRANSPORT[reason] and #list < MIN_TRANSPORT_ATTEMPTS)
  end

  core.register_action("nodegate_select", { "http-req" }, function(txn, socket, retries)
    attempts.log(txn)
    if txn:get_var(Var.PINNED) then return end
    local server = server_for_repeat(txn, socket, tonumber(retries))
    if server == true then return end
    if server then return txn:set_var(Var.AHEAD, server) end
    txn:set_loglevel(core.debug) -- the previous attempt's line stays the last
    end_uncached(txn)
    end_with(txn, txn:reply({ status = NO_SUCH_NODE, headers = { [Header.PICK] = { "0" } } }))
  end, 2)

  -- The client's own node is the first whose response was discarded for its content. A later third party was a stray itself.
  core.register_fetches("nodegate_is_stray", function(txn)
    if is_trusted(txn, txn.f:srv_id()) or txn.f:srv_name() == txn:get_var(Var.AHEAD) then return 0 end
    for _, attempt in ipairs((attempts.of(txn))) do
      if not TRANSPORT[attempt.reason] then return attempt.server == txn.f:srv_name() and 0 or 1 end
    end
    return 0
  end)

  core.register_action("nodegate_own_or_trusted", { "http-req" }, function(txn, socket)
    if not has_third_parties(txn) or txn:get_var(Var.PINNED) or is_up(txn, txn:get_var(Var.AHEAD) or "?") then return end
    local home = guard.home_of(txn:get_var(Var.POOL), txn:get_var(Var.DECISION))
    if home == 0 then find_own_node(txn, socket) end
    local own = own_node(txn)
    local own_id = own and tonumber(own.id) or home
    local servers = reachable_servers(txn.f:be_name())
    for _, server in ipairs(servers) do
      if server.id == own_id then return end
    end
    local best = ranked(txn, servers, own_id, function(server) return is_trusted(txn, server.id) end)[1]
    if best then txn:set_var(Var.AHEAD, best.name) end
  end, 1)

  -- txn.pick is `SEED INDEX`, or `SEED INDEX primary` to leave out backups while there are other nodes. Sets txn.pinned; if
  -- the lane has too few nodes that are not in txn.tried, txn.pick becomes their number instead. `0 0 =SERVER` names
  -- the node.
  core.register_action("nodegate_pick", { "http-req" }, function(txn)
    local seed, index, tier = string.match(txn:get_var(Var.PICK), "^(%d+) (%d+) ?(%S*)$")
    local named = string.match(tier, "^=(.+)")
    local main = "pool_" .. txn:get_var(Var.POOL)
    local _, tried = attempts.of(txn)
    local lane = main .. ":" .. (guard.cut(txn:get_var(Var.DECISION), "lane") or "")
    -- Each thread has its own cache, so after a change an index would mean different nodes to different threads.
    local servers = servers_of(core.backends[lane] and lane or main, MAX_UNCACHED_PICK)
    local untried = ranked(txn, servers, tonumber(seed), function(each)
      return not tried[each.name] and (not named or each.name == named)
    end)
    while tier == "primary" and #untried > 0 and untried[#untried].is_backup and not untried[1].is_backup do
      table.remove(untried)
    end
    local server = untried[tonumber(index) + 1]
    if server then txn:set_var(Var.PINNED, server.name) else txn:set_var(Var.PICK, tostring(#untried)) end
  end)

  core.register_action("nodegate_report_quorum", { "http-res" }, function(txn)
    guard.count("pool_" .. txn:get_var(Var.POOL), "-", "quorum", txn.f:res_fhdr(Header.QUORUM))
  end)

  core.register_cli({ "nodegate", "outcomes" }, "nodegate outcomes: take the counts of calls by server, outcome and method", function(applet)
    applet:send(guard.take_counts())
  end)
end
