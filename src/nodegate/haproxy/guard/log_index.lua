
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: keeps eth_getLogs from nodes that have a new block, but have not yet indexed all of its logs.
-- The relay checks the nodes (relay/subscriptions/log_index.py); the request itself stays in HAProxy.
--
--   lua.nodegate_await_logs RELAY READS   an action after those that choose a node; the arguments are sockets. While some node
--                                         is late, it sets txn.ahead to one that is not, or to "?", and lists the others in
--                                         txn.unindexed

do
  local RECENT_BLOCKS, RECENT_FINAL_BLOCKS = 128, 16 -- older blocks count as indexed
  local MAX_NODES = 16
  local RETRY_DELAYS_MS = { 100, 100, 200, 200, 400, 500, 500, 500 }
  local DEADLINE_MS, CHECK_TIMEOUT_MS = 2500, 2000
  local REUSE_MS = 100 -- of a check's result, per thread, unless a late node was seen
  local LATE_MS = 600 * 1000 -- after a late node was seen, requests fail rather than go unchecked for this long
  local NOT_INDEXED = '{"code":-32603,"message":"the logs of the newest blocks are not available yet, try again soon"}'

  local last_check, late_until = {}, {} -- by pool

  local function is_batch(txn) return guard.cut(txn:get_var("txn.line"), "id") == "[" end

  -- The block whose logs the request needs last, as a parameter for nodes; nil if it is old.
  local function last_block(txn, pool)
    local block = guard.required_block(txn:get_var("txn.line"))
    if not block then return "latest" end
    local batch = is_batch(txn) and txn.f:req_body() or ""
    if string.find(batch, '"blockHash"', 1, true) or string.find(batch, '"toBlock"%s*:%s*"latest"') then return "latest" end
    local head, final = match(guard.get_heights(pool), "^(%-?%d+)|.*|(%-?%d+)|%-?%d+$")
    local recent = block <= tonumber(final) and RECENT_FINAL_BLOCKS or RECENT_BLOCKS
    return block > tonumber(head) - recent and string.format("0x%x", block) or nil
  end

  local function has_late_nodes(pool) return now_ms() < (late_until[pool] or 0) end

  -- True if a node is known to have a newer block than any in the relay's lines.
  local function has_new_head(pool, lines)
    local newest = 0
    for height in string.gmatch(lines, "%a+ (%d+) [^\n]+") do newest = math.max(newest, tonumber(height)) end
    return string.find("\n" .. guard.nodes_by_block(pool, newest + 1), "\n%d+ %d 1 ") ~= nil
  end

  -- The relay's lines `STATE HEIGHT SERVER` for these nodes; nil if it does not respond.
  local function check(socket, pool, block, nodes)
    local servers = {}
    for index = 1, math.min(#nodes, MAX_NODES) do servers[index] = nodes[index].server end
    local query, last = block .. " " .. concat(servers, " "), last_check[pool]
    local is_reusable = last and last.query == query and now_ms() - last.at < REUSE_MS and not has_late_nodes(pool)
    if is_reusable and not (block == "latest" and has_new_head(pool, last.lines)) then return last.lines end
    local response = core.httpclient():get({
      url = "http://relay/", dst = "unix@" .. socket, timeout = CHECK_TIMEOUT_MS,
      headers = { ["x-nodegate-pool"] = { pool }, ["x-nodegate-log-index"] = { query } },
    })
    if not response or response.status ~= 200 then return nil end
    local lines = response.body or ""
    last_check[pool] = { query = query, at = now_ms(), lines = lines }
    if string.find("\n" .. lines, "\nlate ") then late_until[pool] = now_ms() + LATE_MS end
    return lines
  end

  -- `others` are the servers that must not get the request. `late_height` is that of the newest block that a late one has.
  local function parse_states(txn, lines)
    local states = { indexed = {}, others = {} }
    for state, height, server in string.gmatch(lines, "(%a+) (%d+) ([^\n]+)") do
      if state ~= "indexed" and state ~= "unknown" then table.insert(states.others, server) end
      if state == "indexed" and has_block(txn, server) then table.insert(states.indexed, server) end
      if state == "late" then states.late_height = math.max(states.late_height or 0, tonumber(height)) end
      if state == "slow" then states.is_slow = true end
    end
    return states
  end

  local function prepare_error(txn, pool)
    local calls, as_array = calls_of(txn, pool)
    local errors = concat(errors_for(calls, NOT_INDEXED), ",")
    txn:set_var("txn.no_block", as_array and "[" .. errors .. "]" or errors)
  end

  local function divert(txn, pool, indexed, others)
    if not txn:get_var("txn.no_block") then prepare_error(txn, pool) end
    txn:set_var("txn.unindexed", " " .. concat(others, " ") .. " ")
    for _, server in ipairs(indexed) do
      if server == txn:get_var("txn.ahead") then return end
    end
    txn:set_var("txn.ahead", indexed[math.random(#indexed)])
  end

  -- False if the request has to wait; then also the block to wait for, since `latest` moves on.
  local function route(txn, sockets, pool, block)
    local nodes = lane_nodes(txn, pool, 0)
    if #nodes == 0 then return true end
    local lines = check(sockets.relay, pool, block, nodes)
    if not lines then return not has_late_nodes(pool), block end
    local may_name_hash = block == "latest" and has_late_nodes(pool) and not is_batch(txn)
    local hash = may_name_hash and match(txn.f:req_body() or "", '"blockHash"%s*:%s*"(0x%x+)"')
    if hash then return route(txn, sockets, pool, hash) end
    local states = parse_states(txn, lines)
    if #states.others == 0 then return true end
    local usable = with_floor(txn, sockets.reads, states.indexed)
    if #usable > 0 then
      divert(txn, pool, usable, states.others)
      return true
    end
    if states.late_height then return false, block == "latest" and string.format("0x%x", states.late_height) or block end
    return not (states.is_slow and has_late_nodes(pool)), block
  end

  core.register_action("nodegate_await_logs", { "http-req" }, function(txn, relay, reads)
    local pool, deadline = txn:get_var("txn.pool"), now_ms() + DEADLINE_MS
    local block, is_routed = last_block(txn, pool), false
    if not block then return end
    for _, delay in ipairs(RETRY_DELAYS_MS) do
      is_routed, block = route(txn, { relay = relay, reads = reads }, pool, block)
      if is_routed then return end
      if now_ms() + delay > deadline then break end
      core.msleep(delay)
    end
    prepare_error(txn, pool)
    txn:set_var("txn.ahead", "?")
  end, 2)
end
