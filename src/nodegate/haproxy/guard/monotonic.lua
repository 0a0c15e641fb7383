
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: the parts of monotonic reads (monotonic.zig) that wait. config/backend/monotonic.py has the rules.
--
--   lua.nodegate_floor_route                 a converter to the request's ticket, for txn.floor
--   ${NODEGATE_FLOOR_CHECK}                  a sample: present if the response may be older than the client's floor
--   lua.nodegate_await_floor SOCKET          an action for a request whose ticket says `ask`. Sets txn.ahead to a server that
--                                            has the floor, or else txn.no_floor to an error response
--   lua.nodegate_resend SOCKET MAX           an action for such a response. Replaces it with that of a node that has the floor,
--                                            if it has at most MAX bytes, or with an error
--   lua.nodegate_side_lookup SOCKET MAX      an action for a lookup that HAProxy cannot retry. Replaces the response with that
--                                            of a node in txn.side_lookup, if that has found more
--   lua.nodegate_floor_for_relay             a converter from POOL|DECISION to the height of the client's floor
--   nodegate heads POOL REPORT               a command on the runtime socket

local with_floor -- (txn, socket, servers): those of the servers that have the client's floor. Nodes are asked if none is known to
local has_complete_logs -- (txn, socket, node): false if the node's last response may have lacked logs (log_index.lua)

do
  local MAX_ASKS = 3 -- nodes per look
  local RESEND_TIMEOUT_MS = 10 * 1000 -- the timeout of the frontend `reads` expires first
  local MAX_RESENDS = 2
  local HASH_LENGTH = 66
  local LANES_OF_ALL_NODES, LANES_OF_OLD_BLOCKS = { read = true, heavy = true }, { blocks = true, receipts = true }
  local NO_FLOOR = "no node has caught up with block %d, which you have seen, try again soon"
  local ONLY_OUTSIDE = "only a node with less history has this block yet, try again soon"
  local NODE, SHOWN_NODE = "x-nodegate-node", "x-nodegate-shown-node" -- as in contract/headers.py
  local DROPPED_HEADERS = { ["connection"] = true, ["content-length"] = true, ["transfer-encoding"] = true, ["x-nodegate-answered"] = true }

  local function check_input(txn)
    local detour = (txn:get_var("txn.ahead") or "") .. (txn:get_var("txn.tried") or "")
    return txn.f:srv_id() .. "|" .. detour .. "|" .. txn:get_var("txn.floor")
  end

  local function is_older(txn)
    return guard.floor_check(check_input(txn), txn.f:srv_name(), txn.f:res_body() or "")
  end

  if native then
    guard.setenv("NODEGATE_FLOOR_CHECK", "srv_id,concat(|,txn.ahead),concat(,txn.tried),concat(|,txn.floor),nodegate_floor_check")
  else
    guard.setenv("NODEGATE_FLOOR_CHECK", "lua.nodegate_floor_check")
    core.register_converters("nodegate_floor_route", guard.floor_route)
    core.register_fetches("nodegate_floor_check", is_older)
  end
  core.register_converters("nodegate_floor_for_relay", guard.floor_for_relay)

  core.register_cli({ "nodegate", "heads" }, "nodegate heads POOL REPORT: set the heads that probes have found", function(applet, ...)
    local words = { ... }
    if not guard.set_heads(words[#words - 1], words[#words]) then applet:send("invalid heads\n") end
  end)

  -- The client's floor as of now: a ticket, the height, whether it is still held, the nodes with open reads, and the usable
  -- nodes of the lane. With `release`, the floor is given up first.
  local function read_state(txn, release)
    local text = guard.floor_state(txn:get_var("txn.floor"), release)
    local ticket, height, held, writing = match(text, "^([^\n]*)\n(%d+) (%d) (%d)\n")
    local state = { ticket = ticket, height = tonumber(height), is_held = held == "1", is_writing = writing == "1", open = {}, nodes = {} }
    local pinned = txn:get_var("txn.pinned") -- a quorum read has chosen its node
    for id, preferred, has, open, home, usable, server in string.gmatch(text, "\n(%d+) (%d) (%d) (%d) (%d) (%d) ([^\n]+)") do
      local node = { id = id, server = server, is_preferred = preferred == "1", has_floor = has == "1", is_open = open == "1" }
      if node.is_open then table.insert(state.open, node) end
      if usable == "1" and (not pinned or server == pinned) and is_up(txn, server) and not is_unindexed(txn, server) then
        table.insert(state.nodes, node)
        if home == "1" then state.home = node end
      end
    end
    return state
  end

  -- A node that has the floor: the client's own, else one that it has just read from, else one that is not a backup.
  local function best_node(state, turn)
    if state.home and state.home.has_floor then return state.home end
    local best
    for index = 1, #state.nodes do
      local node = state.nodes[(turn + index) % #state.nodes + 1]
      if node.has_floor and node.is_open then return node end
      if node.has_floor and (not best or (node.is_preferred and not best.is_preferred)) then best = node end
    end
    return best
  end

  -- The nodes to ask for the floor: the client's own, or those that load balancing may choose. Others only if none has it.
  local function nodes_to_ask(state, turn, is_first_look)
    if state.home and (state.home.has_floor or is_first_look) then return state.home.has_floor and {} or { state.home } end
    local found = {}
    for index = 1, #state.nodes do
      local node = state.nodes[(turn + index) % #state.nodes + 1]
      if not node.has_floor and (node.is_preferred or not is_first_look) and #found < MAX_ASKS then table.insert(found, node) end
    end
    return found
  end

  -- Ask the nodes with open reads for their heads, except `chosen`, which cannot have gone back. True if there were any.
  local function close_reads(socket, pool, state, chosen)
    local found = false
    for _, node in ipairs(state.open) do
      if not chosen or node.server ~= chosen.server then
        found = true
        if not ask_for_block(socket, pool, node) then guard.report_unreachable(pool, node.server) end
      end
    end
    return found
  end

  local function nodes_among(state, servers)
    local listed, having, lacking = " " .. concat(servers, " ") .. " ", {}, {}
    for _, node in ipairs(state.nodes) do
      if string.find(listed, " " .. node.server .. " ", 1, true) then
        if node.has_floor then table.insert(having, node.server) else table.insert(lacking, node) end
      end
    end
    return having, lacking
  end

  function with_floor(txn, socket, servers)
    if not txn:get_var("txn.floor") then return servers end
    local pool, state = txn:get_var("txn.pool"), read_state(txn)
    local having, lacking = nodes_among(state, servers)
    if #having > 0 or #lacking == 0 then return having end
    close_reads(socket, pool, state)
    state = read_state(txn)
    for index = 1, math.min(#lacking, MAX_ASKS) do probe(socket, pool, lacking[index], state.height) end
    state = read_state(txn)
    txn:set_var("txn.floor", state.ticket)
    return (nodes_among(state, servers))
  end

  local function all_have_floor(state)
    for _, node in ipairs(state.nodes) do
      if node.is_preferred and not node.has_floor then return false end
    end
    return true
  end

  -- Wait for a node that has everything that the client has seen. Returns it, if there is one, and the state.
  local function await_floor(txn, socket)
    local pool, deadline, turn = txn:get_var("txn.pool"), now_ms() + LOOK_DEADLINE_MS, math.random(1000)
    local state
    for look, delay in ipairs(LOOK_DELAYS_MS) do
      if delay > 0 then core.msleep(delay) end
      state = read_state(txn)
      -- Read-your-writes: other nodes may lack the client's write, so they serve only if its own does not catch up.
      local needs_home = state.is_writing and state.home and look < #LOOK_DELAYS_MS
      for _, node in ipairs(nodes_to_ask(state, turn + look, look == 1 or needs_home)) do
        probe(socket, pool, node, state.height)
      end
      state = read_state(txn)
      local node = best_node(state, turn)
      local is_balanced = not state.home and all_have_floor(state) -- load balancing is about to choose the client's node
      if close_reads(socket, pool, state, not is_balanced and node) then
        state = read_state(txn)
        node = best_node(state, turn)
      end
      if not node and look > 2 and not state.is_held then
        state = read_state(txn, true)
        node = best_node(state, turn)
      end
      local is_final = node and (not needs_home or node == state.home)
      if is_final or now_ms() > deadline then return node, state end
    end
    return nil, state
  end

  -- For other forms than JSON-RPC, it has the fields that the clients of IRI, HORNET and beacon nodes read.
  local function error_body(pool, calls, is_batch, text)
    if guard.form(pool) ~= "jsonrpc" then return string.format('{"code":503,"message":"%s","error":"%s"}', text, text) end
    local errors = concat(errors_for(calls, '{"code":-32603,"message":"' .. text .. '"}'), ",")
    return is_batch and "[" .. errors .. "]" or errors
  end

  core.register_action("nodegate_await_floor", { "http-req" }, function(txn, socket)
    if txn.f:nbsrv() == 0 then return end -- HAProxy's own error says more
    local node, state = await_floor(txn, socket)
    txn:set_var("txn.floor", state.ticket)
    if #state.nodes == 0 then return end -- none responds, which HAProxy is about to find out
    if not node then
      local pool = txn:get_var("txn.pool")
      local calls, is_batch = calls_of(txn, pool)
      return txn:set_var("txn.no_floor", error_body(pool, calls, is_batch, string.format(NO_FLOOR, state.height)))
    end
    local is_balanced = node == state.home or (not state.home and #state.open == 0 and all_have_floor(state))
    if not is_balanced then txn:set_var("txn.ahead", node.server) end
  end, 1)

  -- True if the client may get this response, which `node` sent after `ticket` was issued. It then counts as seen.
  local function is_new_enough(node, ticket, text, is_lookup)
    return not guard.floor_check(node.id .. (is_lookup and "|=behind|" or "|resent|") .. ticket, node.server, text or "")
  end

  -- A lookup's node may have been chosen because it is ahead of the client's own, which would not find the item. If so, this
  -- asks for its head, and returns it and the state.
  local function recheck_responder(txn, socket)
    local is_retried = string.find(txn:get_var("txn.tried") or "", "=behind$")
    if not (txn:get_var("txn.lookups") and (is_retried or txn:get_var("txn.ahead") == txn.f:srv_name())) then return end
    local responder = { id = txn.f:srv_id(), server = txn.f:srv_name() }
    ask_for_block(socket, txn:get_var("txn.pool"), responder)
    return responder, read_state(txn)
  end

  -- The response of a node that has the floor, if there is one, and the floor's height.
  local function resend(txn, socket, body, max_bytes)
    local request = { body = body ~= "" and body or nil, target = txn:get_var("txn.target"), accept = txn:get_var("txn.accept") }
    local node, state = recheck_responder(txn, socket)
    local is_lookup = node ~= nil
    for _ = node and 0 or 1, MAX_RESENDS do
      if not node then node, state = await_floor(txn, socket) end
      if not (node and body) then break end
      local response = call_node(socket, txn:get_var("txn.pool"), node, request, RESEND_TIMEOUT_MS)
      if response and #(response.body or "") > max_bytes then break end
      if response and not has_complete_logs(txn, socket, node) then break end
      if response and is_new_enough(node, state.ticket, response.body, is_lookup) then return response end
      node, is_lookup = nil, false
    end
    return nil, state.height
  end

  local function error_reply(txn, body, text)
    local pool = txn:get_var("txn.pool")
    local calls, is_batch = calls_in(pool, body or "")
    if not body or #calls == 0 then calls, is_batch = { { id = "null" } }, false end
    local reply = txn:reply({ status = guard.form(pool) == "jsonrpc" and 200 or 503, body = error_body(pool, calls, is_batch, text) })
    reply:add_header("content-type", "application/json")
    reply:add_header("cache-control", "no-store")
    reply:add_header("x-nodegate-rule", "block-unavailable")
    return reply
  end

  local function node_reply(txn, response)
    local reply = txn:reply({ status = response.status, body = response.body })
    for name, values in pairs(response.headers) do
      if name == SHOWN_NODE then
        reply:add_header(NODE, values[0])
      elseif not DROPPED_HEADERS[name] and name ~= NODE and not string.find(name, "^access%-control%-") then
        reply:add_header(name, values[0])
      end
    end
    txn:set_var("txn.verdict", "served")
    return reply
  end

  local function replace_response(txn, reply)
    end_uncached(txn)
    txn:done(reply)
  end

  core.register_action("nodegate_resend", { "http-res" }, function(txn, socket, max_bytes)
    -- Mostly the client has only changed nodes, and the head of its previous one shows that the response is new enough.
    local current = { server = txn.f:srv_name() }
    close_reads(socket, txn:get_var("txn.pool"), read_state(txn), current)
    if not is_older(txn) then return end
    local body = txn:get_var("txn.resend")
    local response, height = resend(txn, socket, body, tonumber(max_bytes))
    if response then return replace_response(txn, node_reply(txn, response)) end
    replace_response(txn, error_reply(txn, body, string.format(NO_FLOOR, height)))
  end, 2)

  -- The grade of each of the request's lookups in this response of the server. Records what that node has and lacks, so that
  -- polls for a pending transaction ask it only once per block.
  local function grades_of(txn, id, text)
    local _, _, grades = guard.alternatives(txn.f:be_name(), txn:get_var("txn.line"), txn:get_var("txn.lookups"), tonumber(id), 200, text, false)
    return grades or ""
  end

  -- True if `text` lacks nothing that the current response has, and has something more or `may_be_equal`.
  local function is_better(txn, id, text, may_be_equal)
    local own_text = txn.f:res_body() or ""
    local own, other = grades_of(txn, txn.f:srv_id(), own_text), grades_of(txn, id, text)
    -- A pruned node may return an empty list for what it lacks.
    for _, pattern in ipairs({ '"result"%s*:%s*%[%s*%]', '"error"%s*:%s*{' }) do
      if count_in(text, pattern) > count_in(own_text, pattern) then return false end
    end
    for index = 1, #own do
      if string.sub(other, index, index) < string.sub(own, index, index) then return false end
    end
    return own ~= other or (may_be_equal and not string.find(own, "[01]"))
  end

  -- True if any node can serve each call, or it is a lookup by hash that may be about a new block.
  local function may_leave_lane(pool, body)
    for _, call in ipairs((calls_in(pool, body))) do
      local lane = match(call.decision, '"lane":"([^"]*)"') -- `guard.cut` has none for a call that the relay may serve
      local is_by_hash = #(match(call.text, '"params"%s*:%s*%[%s*"(0x%x+)"') or "") == HASH_LENGTH
      if not (LANES_OF_ALL_NODES[lane] or (is_by_hash and LANES_OF_OLD_BLOCKS[lane])) then return false end
    end
    return true
  end

  -- The ticket for a call to `node` that starts now; nil if the request needs none.
  local function ticket_for(txn, socket, node)
    if not txn:get_var("txn.floor") then return end
    if has_batch(txn) then -- a batch also has calls that need the floor
      close_reads(socket, txn:get_var("txn.pool"), read_state(txn), node)
      ask_for_block(socket, txn:get_var("txn.pool"), node)
    end
    return read_state(txn).ticket
  end

  -- The reply with which `node` improves on the current response, if it does.
  local function better_reply(txn, socket, node, max_bytes, is_unconfirmed)
    local pool, body = txn:get_var("txn.pool"), txn:get_var("txn.resend")
    if not is_up(txn, node.server) and not may_leave_lane(pool, body) then return end
    local ticket = ticket_for(txn, socket, node)
    local response = call_node(socket, pool, node, { body = body }, RESEND_TIMEOUT_MS)
    local text = response and response.body
    -- A preconfirmed receipt may have the same grade as the real one.
    if not (text and is_better(txn, node.id, text, is_unconfirmed) and has_complete_logs(txn, socket, node)) then return end
    if #text > max_bytes then return not is_unconfirmed and error_reply(txn, body, ONLY_OUTSIDE) end
    if not ticket or is_new_enough(node, ticket, text, true) then return node_reply(txn, response) end
  end

  core.register_action("nodegate_side_lookup", { "http-res" }, function(txn, socket, max_bytes)
    local reason, responder, nodes = match(txn:get_var("txn.side_lookup"), "^(%a+) (%S+)(.*)$")
    if responder ~= txn.f:srv_name() or not txn:get_var("txn.resend") then return end
    for id, server in string.gmatch(nodes, " (%d+) (%S+)") do
      local reply = better_reply(txn, socket, { id = id, server = server }, tonumber(max_bytes), reason == "unconfirmed")
      if reply then return replace_response(txn, reply) end
    end
  end, 2)
end
