
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: chooses the node for a call with the option `prefer_trusted`. preference.py has the rule.
--
--   lua.nodegate_prefer_trusted   an action: sets txn.next_server to a trusted node with a free slot, and directs the
--                                 first retry to another node

local preference = {}

do
  function preference.applies(txn) return txn:get_var(Var.TRUST) == "preferred" end

  -- True if the request may be moved to another node after a node has received it.
  function preference.is_movable(txn) return txn:get_var(Var.DIVERTED) == "movable" end

  -- The daemon's map of the trusted servers that have recently failed calls: from `POOL/SERVER/CLASS/STATE` to the Unix
  -- time at which the state ends (see `preference.state_of`). Its path must match contract/paths.py.
  local deadlines = Map.new("maps/unpreferred.map", Map._str)
  local STATES = { "lost", "trial", "strain" }

  -- Return a trusted server's failure state for the class of calls in the guard's `decision`, or nil if it has none. A
  -- server with any of these states is *in doubt*:
  -- - "lost": it gets no `prefer_trusted` calls.
  -- - "trial": it gets one such call at a time, to show that it has recovered.
  -- - "strain": it has recently failed some of them.
  function preference.state_of(pool, decision, name)
    local subject = concat({ pool, name, guard.cut(decision, "class") or "", "" }, "/")
    for _, state in ipairs(STATES) do
      local deadline = deadlines:lookup(subject .. state)
      if deadline and os.time() < tonumber(deadline) then return state end
    end
  end

  -- Set a short-lived flag under `key`, visible to all threads. It is stored in the guard's table of the servers that
  -- have taken transactions, because all threads share that table. The flag's value is the id of the current, trusted
  -- server, and it lasts as long as a transaction's entry.
  local function mark(txn, key) guard.record_write(txn.f:srv_id() .. "|" .. key) end
  local function unmark(key) guard.record_write("0|" .. key) end
  local function is_marked(key) return (tonumber(guard.last_write(key) or "") or 0) ~= 0 end

  -- Return the key of the flag which says that HAProxy has begun to close an HTTP/2 connection to the server `name`.
  -- While it is set, calls that are too large to be retried ("streamed") avoid that server.
  local function closing_key(txn, name) return txn.f:be_name() .. "/" .. name .. "|" .. txn:get_var(Var.POOL) end
  function preference.note_closing(txn) mark(txn, closing_key(txn, txn.f:srv_name())) end
  function preference.is_closing(txn, name) return is_marked(closing_key(txn, name)) end

  -- True if the trusted server `name` may get the call. A server that has recently failed calls gets only those that
  -- can move on to another node, so that a further failure reaches no client.
  local function is_eligible(txn, backend, name)
    if txn:get_var(Var.DIVERTED) == "streamed" and preference.is_closing(txn, name) then return false end
    local state = preference.applies(txn) and preference.state_of(txn:get_var(Var.POOL), txn:get_var(Var.DECISION), name)
    if not state then return true end
    if state == "lost" or not preference.is_movable(txn) then return false end
    return state == "strain" or txn.f:srv_conn(backend .. "/" .. name) == 0
  end

  local function home_id(txn) return guard.home_of(txn:get_var(Var.POOL), txn:get_var(Var.DECISION)) end

  local function has_free_slot(txn, backend, name)
    local limit = core.backends[backend].servers[name]:get_maxconn()
    return limit == 0 or txn.f:srv_conn(backend .. "/" .. name) + txn.f:srv_queue(backend .. "/" .. name) < limit
  end

  -- List the untried trusted servers that can serve the request, without the one named `except`. The optional predicate
  -- `accepts` filters them further. A client always gets the same order.
  function preference.trusted_servers(txn, except, accepts)
    local _, tried = attempts.of(txn)
    local backend, key = txn.f:be_name(), txn:get_var(Var.OWN_KEY)
    local seed = key and txn.c:crc32(tostring(key), 1) or math.random(1000)
    return servers.ranked(txn:get_var(Var.POOL), servers.balanced(backend), seed, function(server)
      local name = server.name
      if name == except or tried[name] or not is_trusted(txn, server.id) then return false end
      if not is_eligible(txn, backend, name) then return false end
      return servers.is_up(txn.f, backend, name) and can_serve(txn, name) and (not accepts or accepts(txn, backend, name))
    end)
  end

  local function free_servers(txn, except) return preference.trusted_servers(txn, except, has_free_slot) end

  -- Steer the retry after the attempt at server `current` to another trusted node with a free slot, or else to the
  -- client's sticky node.
  function preference.steer(txn, current)
    local server, own_key = free_servers(txn, current)[1], txn:get_var(Var.OWN_KEY)
    if server then servers.steer(txn, server.id) elseif own_key then txn:set_var(Var.HASH_KEY, own_key) end
  end

  local function move_key(txn) return "moved " .. attempts.request_key(txn) end

  -- Flag a large request, so that it goes to its client's sticky node when it passes through HAProxy again. The relay
  -- resends such a request, but does not know why the attempt has failed.
  function preference.note_move(txn) mark(txn, move_key(txn)) end

  -- True if `preference.note_move` has flagged this request in its previous trip through HAProxy. Clears the flag.
  local function take_move(txn)
    if not txn:get_var(Var.UNBUFFERED) or not txn:get_var(Var.TRIED) then return false end
    if not is_marked(move_key(txn)) then return false end
    unmark(move_key(txn))
    return true
  end

  -- Return the client's sticky server, as the last resort for a `prefer_trusted` call that went to trusted nodes
  -- instead; nil for other calls, or if that server is unavailable or already tried.
  function preference.passed_over(txn)
    if not preference.applies(txn) then return end
    local id, _, tried = home_id(txn), attempts.of(txn)
    for _, server in ipairs(servers.balanced(txn.f:be_name())) do
      if server.id == id and server.name ~= txn.f:srv_name() and not tried[server.name] then return server end
    end
  end

  -- Leave the request to load balancing, because no trusted node is eligible and has a free slot. If earlier rules have
  -- chosen a node for a special need, such as a required block or a rare method, that choice stays: the client's sticky
  -- node may not meet the need.
  local function overflow(txn)
    -- Without this flag, the request would go to the node that took the client's last transaction.
    txn:set_var(Var.BALANCED, "1")
    for _, need in ipairs({ Var.TRIED, Var.REQUIRED, Var.SERVING, Var.READS_LOGS, Var.MAY_HIDE_GAP }) do
      if txn:get_var(need) then return end
    end
    local backend = txn.f:be_name()
    local chosen = core.backends[backend].servers[txn:get_var(Var.NEXT_SERVER) or ""]
    local has_all_nodes = txn.f:nbsrv(backend) >= txn.f:nbsrv("pool_" .. txn:get_var(Var.POOL))
    if chosen and is_trusted(txn, chosen:get_puid()) and has_all_nodes then txn:unset_var(Var.NEXT_SERVER) end
  end

  core.register_action("nodegate_prefer_trusted", { "http-req" }, function(txn)
    if take_move(txn) then
      txn:unset_var(Var.NEXT_SERVER)
      return txn:set_var(Var.BALANCED, "1")
    end
    local list, id, chosen, own = free_servers(txn), home_id(txn), nil, nil
    for _, server in ipairs(list) do
      if server.name == txn:get_var(Var.NEXT_SERVER) then chosen = server end
      if server.id == id then own = server end
    end
    local first = chosen or own or list[1]
    if not first then return overflow(txn) end
    txn:set_var(Var.NEXT_SERVER, first.name)
    -- Choose the node for a possible retry now: if the first node refuses the connection, HAProxy retries without
    -- running any rule.
    preference.steer(txn, first.name)
  end)
end
