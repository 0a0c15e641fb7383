
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: lookups that only a least-pruned node can serve. pruned.py has the rules.
--
--   lua.nodegate_await_history SOCKET MAX  an action on a retried lookup's response. If that node has not found the item while
--                                          a pruned one may be ahead, asks it again once it has caught up

do
  local BEHIND = "the nodes with the oldest data have not caught up with block %d, try again soon"

  local function node_of(backend, name)
    local server = core.backends[backend].servers[name]
    return server and { id = tostring(server:get_puid()), server = name }
  end

  -- The least-pruned node whose "not found" is in doubt, if any, and the nodes that could not serve the call.
  local function doubted_node(txn)
    local f, members = txn.f, least_pruned(txn)
    local decision, body = txn:get_var(Var.DECISION), f:res_body() or ""
    local unable, doubted = {}, nil
    for server, reason in pairs(select(2, attempts.of(txn))) do
      if reason == "pruned" then table.insert(unable, server) end
      if reason == "behind" and members[server] then doubted = server end
    end
    if guard.classify(decision, f:be_name(), f:status(), body) == "pruned" then
      table.insert(unable, f:srv_name())
      return doubted, unable
    end
    if #unable == 0 or not members[f:srv_name()] then return end
    local ahead = guard.alternatives(f:be_name(), decision, txn:get_var(Var.LOOKUPS), f:srv_id(), f:status(), body, false)
    return ahead ~= "" and f:srv_name(), unable
  end

  core.register_action("nodegate_await_history", { "http-res" }, function(txn, socket, max_bytes)
    local name, unable = doubted_node(txn)
    local pool, backend, newest = txn:get_var(Var.POOL), txn.f:be_name(), 0
    local node = name and txn:get_var(Var.RESEND) and node_of(backend, name)
    if not node then return end
    for _, server in ipairs(unable) do
      local other = node_of(backend, server)
      newest = math.max(newest, other and ask_for_block(socket, pool, other) or 0)
    end
    for _, delay in ipairs(LOOK_DELAYS_MS) do
      if delay > 0 then core.msleep(delay) end
      local height = ask_for_block(socket, pool, node)
      if not height then break end
      if height >= newest and replace_from(txn, socket, node, tonumber(max_bytes)) then return end
    end
    replace_with_error(txn, string.format(BEHIND, newest))
  end, 2)
end
