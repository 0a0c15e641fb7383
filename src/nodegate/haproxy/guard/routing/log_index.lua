
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: keeps calls for logs from nodes that have a new block, but have not yet indexed all of its logs.
-- The relay checks the nodes (relay/subscriptions/log_index.py); the request itself stays in HAProxy.
--
--   lua.nodegate_await_logs RELAY READS   an action after those that choose a node; the arguments are sockets. While some node
--                                         is late, it sets txn.ahead to one that is not, or to "?", and lists the others in
--                                         txn.unindexed
--   lua.nodegate_recheck_logs READS       an action on the response, if txn.indexed has the blocks that were checked. Adds the
--                                         node to txn.unindexed if a reorg has replaced its block since, or if a range up to
--                                         `latest` may end in a newer block that is not fully indexed

do
  local RECENT_BLOCKS, RECENT_FINAL_BLOCKS = 128, 16 -- older blocks count as indexed
  local MAX_NODES = 16
  local RETRY_DELAYS_MS = { 100, 100, 200, 200, 400, 500, 500, 500 }
  local DEADLINE_MS, NODE_TIMEOUT_MS = 2500, 2000
  local RELAY_TIMEOUT_MS = 10 * 1000 -- the first call may start the relay, which takes seconds on a busy machine
  local SLOW_RELAY_MS = 1000 -- a relay that is down fails sooner
  local REUSE_MS = 100 -- of a check's result, per thread, unless a late node was seen
  local REPEATABLE_REUSE_MS = 10 * 1000 -- the same where a reorg only causes a repeat
  local STATE_LINE = "(%a+) (%d+) (%S+) ([^\n]+)" -- from the relay: STATE HEIGHT HASH SERVER
  local NOT_INDEXED = '{"code":-32603,"message":"the logs of the newest blocks are not available yet, try again soon"}'

  -- txn.indexed has the block that was checked, the request's `range_end`, and the relay's lines.
  local CHECK_RECORD = "^(%S+) (%w+)\n(.*)$"

  local last_check = {} -- by pool
  local relay_socket

  -- The block whose logs the request needs last, as a parameter for nodes, and whether it is final; nil if it is old.
  local function last_block(txn, pool)
    local block = guard.required_block(txn:get_var(Var.DECISION))
    if not block then return "latest", false end
    local batch = has_batch(txn) and txn.f:req_body() or ""
    if string.find(batch, '"blockHash"', 1, true) or string.find(batch, '"toBlock"%s*:%s*"latest"') then return "latest", false end
    local head, final = match(guard.get_heights(pool), "^(%-?%d+)|.*|(%-?%d+)|%-?%d+|%d$")
    local is_final = block <= tonumber(final)
    if block <= tonumber(head) - (is_final and RECENT_FINAL_BLOCKS or RECENT_BLOCKS) then return nil end
    return string.format("0x%x", block), is_final
  end

  -- The hash of the only block whose logs the request reads, if it names one.
  local function block_hash(txn)
    local body = txn.f:req_body() or ""
    local method = '"' .. string.gsub(guard.logs_method(txn:get_var(Var.POOL)) or "", "%p", "%%%0") .. '"'
    if has_batch(txn) and count_in(body, method) > 1 then return end
    return match(body, method .. '[^}]-"blockHash"%s*:%s*"(0x%x+)"') or (not has_batch(txn) and match(body, '"blockHash"%s*:%s*"(0x%x+)"'))
  end

  -- What can change the request's last block after the check: nothing (`fixed`), a `reorg`, or also a `new` block.
  -- For a call by hash, it is that hash.
  local function range_end_of(txn, block, is_final)
    if is_final then return "fixed" end
    return block_hash(txn) or (block == "latest" and "new" or "reorg")
  end

  local function has_late_nodes(pool) return (guard.log_checks(pool)) end

  -- True if discarding the response costs only a repeat by the executor.
  local function has_executor(txn) return txn.f:fe_name() == "calls" and not txn:get_var(Var.PINNED) end

  local function is_first_of_executor(txn) return has_executor(txn) and not txn:get_var(Var.TRIED) end

  local function newest_checked(lines)
    local newest = 0
    for _, height in string.gmatch(lines, STATE_LINE) do newest = math.max(newest, tonumber(height)) end
    return newest
  end

  -- True if a node is known to have a newer block than any in the relay's lines.
  local function has_new_head(pool, lines)
    return guard.has_block(pool, newest_checked(lines) + 1)
  end

  -- A late node makes the checks stricter for all clients, so a third party does not count.
  local function is_trusted_node_late(pool, lines)
    if not string.find("\n" .. lines, "\nlate ") then return false end
    if guard.is_trusted(pool, 0) then return true end
    local servers = core.backends["pool_" .. pool].servers
    for state, _, _, server in string.gmatch(lines, STATE_LINE) do
      if state == "late" and servers[server] and guard.is_trusted(pool, tonumber(servers[server]:get_puid())) then return true end
    end
    return false
  end

  -- The relay's lines `STATE HEIGHT HASH SERVER` for the query `BLOCK SERVER...`; nil if it does not respond.
  local function ask_relay(pool, query)
    local started = now_ms()
    local response = core.httpclient():get({
      url = "http://relay/", dst = "unix@" .. relay_socket, timeout = RELAY_TIMEOUT_MS,
      headers = { [Header.POOL] = { pool }, [Header.LOG_INDEX] = { query } },
    })
    if not response or response.status ~= 200 then
      -- A relay that is only starting or overloaded is waited for, even before its first check.
      if now_ms() - started > SLOW_RELAY_MS then guard.record_log_check(pool, false) end
      return nil
    end
    local lines = response.body or ""
    guard.record_log_check(pool, is_trusted_node_late(pool, lines))
    return lines
  end

  -- How long a check's `lines` hold for this request. If all nodes have indexed the block with its number, only a reorg can
  -- change that. The response's check finds it, and the executor then repeats the request.
  local function reuse_ms(txn, block, range_end, lines)
    if txn:get_var(Var.TRIED) then return 0 end
    if not is_first_of_executor(txn) or range_end ~= "reorg" or lines == "" then return REUSE_MS end
    for state, height, hash in string.gmatch(lines, STATE_LINE) do
      if state ~= "indexed" or tonumber(height) ~= tonumber(block) or hash == "-" then return REUSE_MS end
    end
    return REPEATABLE_REUSE_MS
  end

  -- Like `ask_relay`, unless these nodes have just been checked.
  local function check(txn, block, range_end, nodes)
    local pool = txn:get_var(Var.POOL)
    local servers = {}
    for index = 1, math.min(#nodes, MAX_NODES) do servers[index] = nodes[index].server end
    local query, last = block .. " " .. concat(servers, " "), last_check[pool]
    local is_reusable = last and last.query == query and not has_late_nodes(pool)
    is_reusable = is_reusable and now_ms() - last.at < reuse_ms(txn, block, range_end, last.lines)
    if is_reusable and not (block == "latest" and has_new_head(pool, last.lines)) then return last.lines end
    local lines = ask_relay(pool, query)
    if lines then last_check[pool] = { query = query, at = now_ms(), lines = lines } end
    return lines
  end

  -- `others` are the servers that must not get the request. `late_height` is that of the newest block that a late one has.
  local function parse_states(txn, lines)
    local states = { indexed = {}, others = {} }
    for state, height, _, server in string.gmatch(lines, STATE_LINE) do
      if state ~= "indexed" and state ~= "unknown" then table.insert(states.others, server) end
      if state == "indexed" and has_block(txn, server) then table.insert(states.indexed, server) end
      if state == "late" then states.late_height = math.max(states.late_height or 0, tonumber(height)) end
      if state == "slow" then states.is_slow = true end
    end
    return states
  end

  local function not_indexed_error(txn, pool)
    local calls, as_array = calls_of(txn, pool)
    local errors = concat(errors_for(calls, NOT_INDEXED), ",")
    return as_array and "[" .. errors .. "]" or errors
  end

  local function divert(txn, pool, indexed, others)
    if not txn:get_var(Var.NO_BLOCK) then txn:set_var(Var.NO_BLOCK, not_indexed_error(txn, pool)) end
    txn:set_var(Var.UNINDEXED, " " .. concat(others, " ") .. " ")
    for _, server in ipairs(indexed) do
      if server == txn:get_var(Var.AHEAD) then return end
    end
    local own = own_node(txn)
    for _, server in ipairs(indexed) do
      if own and server == own.server then return txn:set_var(Var.AHEAD, server) end
    end
    txn:set_var(Var.AHEAD, indexed[math.random(#indexed)])
  end

  -- True if the block is the head of some nodes in the relay's lines. The others may import it before they get the request.
  local function is_head_of_some(lines, hash)
    local having = count_in(lines, " " .. string.lower(hash) .. " ")
    return having > 0 and having < count_in(lines, "\n")
  end

  local function has_unchecked_nodes(txn) return txn.f:nbsrv() > MAX_NODES and not has_third_parties(txn) end

  -- The node that the request is about to go to; nil for a client that is new, or spread over the nodes.
  local function chosen_node(txn, pool)
    local server = txn:get_var(Var.PINNED) or txn:get_var(Var.AHEAD)
    if server then return { server = server } end
    local home = sticky_key(txn) and tostring(guard.home_of(pool, txn:get_var(Var.DECISION)))
    for _, node in ipairs(home and lane_nodes(txn, pool, 0) or {}) do
      if node.id == home then return node end
    end
  end

  -- True if the request goes to the node that `find_own_node` has found, or in a large pool to its `chosen_node`, and that has
  -- the logs. The few other nodes that would be checked are then spared a check for each call.
  local function stays_with_own_node(txn, block, range_end)
    local own = own_node(txn) or (has_unchecked_nodes(txn) and chosen_node(txn, txn:get_var(Var.POOL)))
    if not own or not is_up(txn, own.server) or (txn:get_var(Var.AHEAD) or own.server) ~= own.server then return false end
    block = block == "latest" and block_hash(txn) or block
    local lines = check(txn, block, range_end, { own })
    if not lines or #parse_states(txn, lines).indexed == 0 then return false end
    txn:set_var(Var.INDEXED, block .. " " .. range_end .. "\n" .. lines)
    return true
  end

  -- False if the request has to wait; then also the block to wait for, since `latest` moves on.
  local function route(txn, reads, pool, block, range_end)
    local nodes = lane_nodes(txn, pool, 0, 0) -- the same nodes each time, so that their check can be reused
    if #nodes == 0 or stays_with_own_node(txn, block, range_end) then return true end
    local lines = check(txn, block, range_end, nodes)
    if not lines then -- the relay is down
      local has_late, was_checked = guard.log_checks(pool)
      return not (has_late or was_checked), block
    end
    local hash = block == "latest" and block_hash(txn)
    local is_in_doubt = hash and (has_late_nodes(pool) or txn:get_var(Var.TRIED) or is_head_of_some(lines, hash))
    if is_in_doubt then return route(txn, reads, pool, hash, range_end) end
    if lines ~= "" then txn:set_var(Var.INDEXED, block .. " " .. range_end .. "\n" .. lines) end
    local states = parse_states(txn, lines)
    if #states.others == 0 and not has_unchecked_nodes(txn) then return true end
    local usable = with_floor(txn, reads, states.indexed)
    if #usable > 0 then
      divert(txn, pool, usable, states.others)
      return true
    end
    if states.late_height then return false, block == "latest" and string.format("0x%x", states.late_height) or block end
    return not (states.is_slow and has_late_nodes(pool)), block
  end

  core.register_action("nodegate_await_logs", { "http-req" }, function(txn, relay, reads)
    local pool, deadline = txn:get_var(Var.POOL), now_ms() + DEADLINE_MS
    local block, is_final = last_block(txn, pool)
    if not block then return end
    local range_end = range_end_of(txn, block, is_final)
    relay_socket = relay
    find_own_node(txn, reads)
    for _, delay in ipairs(RETRY_DELAYS_MS) do
      local is_routed
      is_routed, block = route(txn, reads, pool, block, range_end)
      if is_routed then return txn:set_var(Var.NOT_INDEXED, not_indexed_error(txn, pool)) end -- the body is gone once a node responds
      if now_ms() + delay > deadline then break end
      core.msleep(delay)
    end
    txn:set_var(Var.NO_BLOCK, not_indexed_error(txn, pool))
    txn:set_var(Var.AHEAD, "?")
  end, 2)

  -- The server's state in the relay's lines, and the height and hash of the block that it applies to.
  local function state_of(lines, server)
    for state, height, hash, name in string.gmatch(lines, STATE_LINE) do
      if name == server then return state, tonumber(height), hash end
    end
  end

  -- The newest block of the logs in a response; nil if the text is compressed or only its beginning.
  local function newest_block_in(text)
    if not (string.find(text, "^%s*%b{}%s*$") or string.find(text, "^%s*%b[]%s*$")) then return end
    return newest_block_number(text)
  end

  -- True if the node may have added part of the logs of a block that it imported after the check of `height`.
  -- Adding none of them is correct, unless the client has seen that block.
  local function may_end_in_late_block(txn, node, height, text)
    local pool, newest = txn:get_var(Var.POOL), newest_block_in(text)
    local seen = tonumber(guard.floor_for_relay(pool .. "|" .. txn:get_var(Var.DECISION)) or 0)
    if newest and math.max(newest, seen) <= height then return false end
    local lines = ask_relay(pool, "latest " .. node.server)
    if not lines then return true end -- the relay has died, perhaps before it could find the first late node
    local _, head = match(lines, STATE_LINE)
    if tonumber(head) == height then return false end
    if (tonumber(head) or 0) >= seen then txn:set_var(Var.NEW_HEAD, head or "") end
    -- The first late index may be complete again by now, and so stay unknown.
    return has_late_nodes(pool) or is_first_of_executor(txn)
  end

  -- For a call by hash, of which only the heads were checked. True if the node may have been behind at `height`, and have
  -- imported that block only since. A slow node's head is unknown.
  local function may_be_new_block(txn, lines, height, text)
    if height >= newest_checked(lines) and not parse_states(txn, lines).is_slow then return false end
    local newest = not has_batch(txn) and newest_block_in(text) or 0
    return newest == 0 or newest > height
  end

  function has_complete_logs(txn, reads, node, text)
    local pool = txn:get_var(Var.POOL)
    local block, range_end, lines = match(txn:get_var(Var.INDEXED) or "", CHECK_RECORD)
    if not block then return true end
    local state, height, hash = state_of(lines, node.server)
    local is_by_hash = string.find(range_end, "^0x")
    if is_by_hash and block == "latest" and (state ~= "indexed" or may_be_new_block(txn, lines, height, text)) then
      block = range_end
      if state == "indexed" then state = "absent" end
    end
    -- A retry may reach a node that was not checked, and one that lacked the block may have imported it since.
    if not state or state == "absent" then
      local is_new = state == "absent"
      lines = ask_relay(pool, block .. " " .. node.server)
      if not lines then return false end
      state, height, hash = state_of(lines, node.server)
      -- Its index may have become complete only since its response.
      if state == "indexed" and (is_first_of_executor(txn) or (is_new and has_executor(txn))) then return false end
    end
    -- The check that was too slow may be about to find the first late node.
    if state == "slow" and not has_late_nodes(pool) then ask_relay(pool, block .. " " .. node.server) end
    if not state or state == "slow" then return not (is_unindexed(txn, node.server) or has_late_nodes(pool)) end
    if state ~= "indexed" then return state == "unknown" or (state == "absent" and not is_unindexed(txn, node.server)) end
    if range_end == "fixed" or is_by_hash or hash == "-" then return true end
    if range_end == "new" then
      if may_end_in_late_block(txn, node, height, text) then return false end
    elseif height < tonumber(block) then -- the last height had no block, but a reorg may have filled it
      local _, _, hash_now = state_of(ask_relay(pool, block .. " " .. node.server) or "", node.server)
      if hash_now ~= hash then return false end
    end
    -- This also shows the guard which branch the logs are from, if they are too long for it to see.
    local _, body = ask_for_block(reads, pool, node, height, NODE_TIMEOUT_MS)
    if not body then return not has_late_nodes(pool) end
    return string.find(string.lower(body), string.lower(hash), 1, true) ~= nil
  end

  core.register_action("nodegate_recheck_logs", { "http-res" }, function(txn, reads)
    local node = responder_of(txn)
    if has_complete_logs(txn, reads, node, txn.f:res_body() or "") then return end
    last_check[txn:get_var(Var.POOL)] = nil
    txn:set_var(Var.NO_BLOCK, txn:get_var(Var.NOT_INDEXED))
    txn:set_var(Var.UNINDEXED, " " .. node.server .. " ")
  end, 1)
end
