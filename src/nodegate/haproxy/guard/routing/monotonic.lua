
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: the parts of monotonic reads (monotonic.zig) that wait. config/retries/monotonic.py has the rules.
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
local known_to_have_floor -- (txn): a set of servers that are, and whether all nodes are. It does not wait
local await_floor_elsewhere -- (txn, socket): a server that has the floor and has not failed the request, if there is one in time
local await_live_floor -- (txn, socket): a node that has the floor and has just responded, if there is one in time; and a ticket
local needs_floor_node -- (txn, socket): true if the response is older than the floor, and any node with the floor can replace it
local replace_from -- (txn, socket, node, max_bytes): replaces the response with that node's, and returns whether it has responded
local replace_with_error -- (txn, text): replaces the response with `block-unavailable`
local has_complete_logs -- (txn, socket, node, text): false if the node's last response may lack logs (log_index.lua)

do
  local MAX_ASKS = 3 -- nodes per look
  local THIRD_PARTY_LOOKS = 6 -- until a trusted node serves in place of a third party that lags: 0.4 s
  local RETRY_LOOKS = 6 -- until HAProxy's retry returns to a node that has failed: its inspection may end after 2 s
  local RESEND_TIMEOUT_MS = 10 * 1000 -- the timeout of the frontend `reads` expires first
  local MAX_FAILED_RESENDS = 2
  local CLOSE_ROUNDS = 2 -- a head does not count if a reorg of its node is found meanwhile, and the chosen node may change
  local RELEASE_STEPS = 3 -- see `Floor.release` in floors.zig
  local NODE_LINE = "\n(%d+) (%d) (%d) (%d) (%d) (%d) (%d) ([^\n]+)" -- see `writeState` in monotonic.zig
  local MIN_HASH_LENGTH = 43 -- 32 bytes in base64; an EVM address is shorter
  local Grade = { MISSING = "0", UNPROVEN = "2" } -- see sightings.zig
  local LANES_OF_ALL_NODES, LANES_OF_OLD_BLOCKS = { read = true, heavy = true }, { blocks = true, receipts = true }
  local NO_FLOOR = "no node has caught up with block %d, which you have seen, try again soon"
  local TOO_LONG = "only another node has this block yet, and its response is too long for a retry, try again soon"
  local DROPPED_HEADERS = { ["connection"] = true, ["content-length"] = true, ["transfer-encoding"] = true, [Header.ANSWERED] = true }

  local function check_input(txn)
    local detour = (txn:get_var(Var.AHEAD) or "") .. (txn:get_var(Var.TRIED) or "")
    return txn.f:srv_id() .. "|" .. detour .. "|" .. txn:get_var(Var.FLOOR)
  end

  local function is_older(txn)
    local names_header = string.find(txn:get_var(Var.FLOOR), "@", 1, true) -- in the ticket's fields
    return guard.floor_check(check_input(txn), txn.f:srv_name(), names_header and txn.f:res_hdrs() or txn.f:res_body() or "")
  end

  if native then
    guard.setenv("NODEGATE_FLOOR_CHECK", "srv_id,concat(|," .. Var.AHEAD .. "),concat(," .. Var.TRIED .. "),concat(|," .. Var.FLOOR .. "),nodegate_floor_check")
  else
    guard.setenv("NODEGATE_FLOOR_CHECK", "lua.nodegate_floor_check")
    core.register_converters("nodegate_floor_route", guard.floor_route)
    core.register_converters("nodegate_floor_for_relay", guard.floor_for_relay)
    core.register_fetches("nodegate_floor_check", is_older)
  end

  core.register_cli({ "nodegate", "heads" }, "nodegate heads POOL REPORT: set the heads that probes have found", function(applet, ...)
    local words = { ... }
    if not guard.set_heads(words[#words - 1], words[#words]) then applet:send("invalid heads\n") end
  end)

  -- The client's floor as of now: a ticket, the height, whether it is still held, the nodes with open reads, and the usable
  -- nodes of the lane. With `release`, the floor is first given up by one step. Of a large pool, it has the client's own
  -- node, those that are `named` as for `shortlisted`, and some with and without the floor.
  local function read_state(txn, release, named)
    local floor = txn:get_var(Var.FLOOR)
    local text = guard.floor_state(floor, release) or guard.floor_state(floor, release, shortlisted(txn, named))
    local ticket, height, held, writing = match(text, "^([^\n]*)\n(%d+) (%d) (%d)\n")
    local state = { ticket = ticket, height = tonumber(height), is_held = held == "1", is_writing = writing == "1", open = {}, nodes = {} }
    local pinned = txn:get_var(Var.PINNED) -- a quorum read has chosen its node
    local own = own_node(txn)
    for id, preferred, has, open, home, usable, newest, server in string.gmatch(text, NODE_LINE) do
      local node = { id = id, server = server, is_preferred = preferred == "1", has_floor = has == "1", is_open = open == "1" }
      node.is_on_newest_branch = newest == "1"
      node.has_failed = attempts.has_failed(txn, server)
      if node.is_open then table.insert(state.open, node) end
      local is_home = home == "1"
      if own then is_home = id == own.id end
      local may_serve = server == pinned or (not pinned and (is_home or is_trusted(txn, id)))
      if usable == "1" and may_serve and is_up(txn, server) and not is_unindexed(txn, server) then
        table.insert(state.nodes, node)
        if is_home and not node.has_failed then state.home = node end
        state.has_working_node = state.has_working_node or not node.has_failed
      end
    end
    return state
  end

  local function rank_of(node)
    if node.has_failed then return 4 end
    if node.is_open then return 1 end
    return node.is_preferred and 2 or 3
  end

  -- A node that has the floor: the client's own, else one that it has just read from, else one that is not a backup. One that
  -- has failed the request comes last.
  local function best_node(state, turn)
    if state.home and state.home.has_floor then return state.home end
    local best
    for index = 1, #state.nodes do
      local node = state.nodes[(turn + index) % #state.nodes + 1]
      if node.has_floor and (not best or rank_of(node) < rank_of(best)) then best = node end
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
    if not txn:get_var(Var.FLOOR) then return servers end
    local named = concat(servers, " ")
    local pool, state = txn:get_var(Var.POOL), read_state(txn, false, named)
    local having, lacking = nodes_among(state, servers)
    if #having > 0 or #lacking == 0 then return having end
    close_reads(socket, pool, state)
    state = read_state(txn)
    for index = 1, math.min(#lacking, MAX_ASKS) do probe(socket, pool, lacking[index], state.height) end
    state = read_state(txn, false, named)
    txn:set_var(Var.FLOOR, state.ticket)
    return (nodes_among(state, servers))
  end

  local function all_have_floor(state)
    for _, node in ipairs(state.nodes) do
      if node.is_preferred and not node.has_floor then return false end
    end
    return true
  end

  function known_to_have_floor(txn)
    local having = {}
    if not txn:get_var(Var.FLOOR) then return having, true end
    local state = read_state(txn)
    for _, node in ipairs(state.nodes) do having[node.server] = node.has_floor end
    return having, all_have_floor(state)
  end

  -- Wait for a node that has everything that the client has seen. Returns it, if there is one, and the state. One that has
  -- failed the request is taken only at the last look, or at the look `patience`.
  local function await_floor(txn, socket, patience)
    local pool, deadline, turn = txn:get_var(Var.POOL), now_ms() + LOOK_DEADLINE_MS, math.random(1000)
    local state
    for look, delay in ipairs(LOOK_DELAYS_MS) do
      if delay > 0 then core.msleep(delay) end
      state = read_state(txn)
      -- Read-your-writes: other nodes may lack the client's write, so they serve only if its own does not catch up.
      local needs_home = state.is_writing and state.home and look < #LOOK_DELAYS_MS
      needs_home = needs_home or (state.home and look < THIRD_PARTY_LOOKS and not is_trusted(txn, state.home.id))
      -- If the floor is an orphan, only a higher head shows that a node has passed it.
      local asks_for_head = look > 2 and look % 2 == 1
      for _, node in ipairs(nodes_to_ask(state, turn + look, look == 1 or needs_home)) do
        probe(socket, pool, node, not asks_for_head and state.height or nil)
      end
      state = read_state(txn)
      local node = best_node(state, turn)
      local is_balanced = not state.home and all_have_floor(state) -- load balancing is about to choose the client's node
      for _ = 1, CLOSE_ROUNDS do
        if not close_reads(socket, pool, state, not is_balanced and node) then break end
        state = read_state(txn)
        node = best_node(state, turn)
      end
      for _ = 1, RELEASE_STEPS do
        if node or look <= 2 or state.is_held then break end
        state = read_state(txn, true)
        node = best_node(state, turn)
      end
      local awaits_other = node and node.has_failed and state.has_working_node and look < (patience or #LOOK_DELAYS_MS)
      local is_final = node and (not needs_home or node == state.home) and not awaits_other
      if is_final or now_ms() > deadline then return node, state end
    end
    return nil, state
  end

  function await_floor_elsewhere(txn, socket)
    if not txn:get_var(Var.FLOOR) or not read_state(txn).has_working_node then return end
    -- Routing by height knows what else the request needs, such as the block for a lookup deep in a batch.
    local ahead = txn:get_var(Var.AHEAD)
    if ahead and not attempts.has_failed(txn, ahead) then
      close_reads(socket, txn:get_var(Var.POOL), read_state(txn), { server = ahead })
      txn:set_var(Var.FLOOR, read_state(txn).ticket)
      if #with_floor(txn, socket, { ahead }) > 0 then return ahead end
    end
    local node, state = await_floor(txn, socket)
    txn:set_var(Var.FLOOR, state.ticket)
    return node and not node.has_failed and node.server
  end

  function await_live_floor(txn, socket)
    for _ = 1, MAX_FAILED_RESENDS do
      local node, state = await_floor(txn, socket, RETRY_LOOKS)
      if not node or ask_for_block(socket, txn:get_var(Var.POOL), node) then return node, state.ticket end
    end
  end

  -- For other forms than JSON-RPC, it has the fields that the clients of IRI, HORNET and beacon nodes read.
  local function error_body(pool, calls, is_batch, text)
    if guard.form(pool) ~= "jsonrpc" then return string.format('{"code":503,"message":"%s","error":"%s"}', text, text) end
    local errors = concat(errors_for(calls, '{"code":-32603,"message":"' .. text .. '"}'), ",")
    return is_batch and "[" .. errors .. "]" or errors
  end

  core.register_action("nodegate_await_floor", { "http-req" }, function(txn, socket)
    if txn.f:nbsrv() == 0 then return end -- HAProxy's own error says more
    if txn:get_var(Var.TRIED) and not txn:get_var(Var.PINNED) then return end -- `nodegate_select` is about to wait
    if has_third_parties(txn) then
      if not read_state(txn).home then find_own_node(txn, socket) end
      if #read_state(txn).nodes == 0 then return end -- load balancing chooses, and the response is checked
    end
    local node, state = await_floor(txn, socket)
    txn:set_var(Var.FLOOR, state.ticket)
    if #state.nodes == 0 then return end -- none responds, which HAProxy is about to find out
    if not node then
      local pool = txn:get_var(Var.POOL)
      local calls, is_batch = calls_of(txn, pool)
      return txn:set_var(Var.NO_FLOOR, error_body(pool, calls, is_batch, string.format(NO_FLOOR, state.height)))
    end
    local is_balanced = (node == state.home and sticky_key(txn)) or (not state.home and #state.open == 0 and all_have_floor(state))
    if not is_balanced then txn:set_var(Var.AHEAD, node.server) end
  end, 1)

  -- In the following, a *copy* is one node's response to the client's request: { node, status, text, headers }.

  local function current_copy(txn)
    return { node = responder_of(txn), status = txn.f:status(), text = guard.decompressed(txn.f:res_body() or "") }
  end

  -- Send the client's request to `node`. Returns its copy, or nil if it has failed.
  local function call_again(txn, socket, node)
    local body = txn:get_var(Var.RESEND)
    local request = { body = body ~= "" and body or nil, target = txn:get_var(Var.TARGET), accept = txn:get_var(Var.ACCEPT) }
    request.traceparent = match(txn:get_var(Var.DECISION), '"traceparent":"([%x-]+)"')
    local response = call_node(socket, txn:get_var(Var.POOL), node, request, RESEND_TIMEOUT_MS)
    if response then return { node = node, status = response.status, text = response.body or "", headers = response.headers } end
    ask_for_block(socket, txn:get_var(Var.POOL), node) -- a client's request does not show whether the node is reachable
  end

  -- True if the client may get this copy, which was requested after `ticket` was issued. It then counts as seen.
  local function is_new_enough(copy, ticket, is_lookup)
    local detour = is_lookup and "=behind" or "resent"
    return not guard.floor_check(concat({ copy.node.id, detour, ticket }, "|"), copy.node.server, copy.text)
  end

  -- The ids of the nodes that may have what the copy's lookups lack, and the grade of each lookup. Records what its node has and
  -- lacks, so that polls for a pending transaction ask it only once per block.
  local function read_lookups(txn, copy)
    local decision, lookups = txn:get_var(Var.DECISION), txn:get_var(Var.LOOKUPS)
    local ids, _, grades = guard.alternatives(txn.f:be_name(), decision, lookups, tonumber(copy.node.id), copy.status, copy.text, false)
    return ids, grades or ""
  end

  -- True if `copy` lacks nothing that `own` has, and has something more.
  local function is_better(txn, copy, own)
    local _, own_grades = read_lookups(txn, own)
    local _, grades = read_lookups(txn, copy)
    -- A pruned node may return an empty list for what it lacks.
    for _, pattern in ipairs({ '"result"%s*:%s*%[%s*%]', '"error"%s*:%s*{' }) do
      if count_in(copy.text, pattern) > count_in(own.text, pattern) then return false end
    end
    for index = 1, #own_grades do
      if string.sub(grades, index, index) < string.sub(own_grades, index, index) then return false end
    end
    return grades ~= own_grades
  end

  -- True if `copy` has a result for a lookup that has found nothing in `own`.
  local function finds_missing(txn, copy, own)
    local _, own_grades = read_lookups(txn, own)
    local _, grades = read_lookups(txn, copy)
    for index in string.gmatch(own_grades, "()" .. Grade.MISSING) do
      if string.sub(grades, index, index) > Grade.MISSING then return true end
    end
    return false
  end

  local function node_with_id(state, id)
    for _, node in ipairs(state.nodes) do
      if node.id == id then return node end
    end
  end

  -- A node of the lane that may have what the copy's lookups lack.
  local function node_ahead_of(txn, copy)
    if not txn:get_var(Var.LOOKUPS) then return end
    local ids = read_lookups(txn, copy)
    if ids == "" then return end
    local state = read_state(txn, false, (string.gsub(ids, "%d+", "#%0")))
    for id in string.gmatch(ids, "%d+") do
      local node = node_with_id(state, id)
      if node then return node end
    end
    -- Those nodes may have died. Any other may have got their block since it was last seen.
    for _, node in ipairs(state.nodes) do
      if node.server ~= copy.node.server then return node end
    end
  end

  -- Like `call_again`, once the guard knows how far the node and the client have got. The copy also has the node's `height`
  -- and the `ticket`.
  local function call_finder(txn, socket, node)
    local pool = txn:get_var(Var.POOL)
    close_reads(socket, pool, read_state(txn), node)
    local height = ask_for_block(socket, pool, node)
    local ticket = read_state(txn).ticket
    local copy = call_again(txn, socket, node)
    if not copy then return end
    copy.height = height or 0
    copy.ticket = ticket
    return copy
  end

  -- True if `node` is further than the node of `found`. What only that one has found is then an orphan.
  local function has_passed(txn, socket, node, found)
    local height = ask_for_block(socket, txn:get_var(Var.POOL), node) or 0
    if height ~= found.height then return height > found.height end
    local known = node_with_id(read_state(txn, false, node.server), node.id)
    return known ~= nil and known.is_on_newest_branch
  end

  -- A copy that the client may get; nil if there is none.
  --
  -- It is that of a node with the floor, unless a *finder* has more for the request's lookups. A finder that lacks the floor is
  -- on another branch. If that is the newer one, the client follows it, and if it is the older one, its result is an orphan.
  -- While nobody can tell, either copy may be wrong, so the request waits. `own` is a copy that the finder's must improve on.
  local function resend(txn, socket, max_bytes, finder, own)
    local function is_usable(copy)
      if #copy.text <= max_bytes and has_complete_logs(txn, socket, copy.node, copy.text) then return true end
      txn:set_var(Var.REJECTED, 1)
    end
    local deadline = now_ms() + LOOK_DEADLINE_MS
    local failures = 0
    local has_lost_finder = false -- one that fails is replaced once
    for _, delay in ipairs(LOOK_DELAYS_MS) do
      if delay > 0 then core.msleep(delay) end
      local found = finder and call_finder(txn, socket, finder)
      if found and not is_usable(found) then return end
      if found and (not own or is_better(txn, found, own)) and is_new_enough(found, found.ticket, true) then return found end

      local node, state = await_floor(txn, socket)
      if not node then return end
      local is_found_orphan = found and has_passed(txn, socket, node, found)
      local copy = call_again(txn, socket, node)
      if copy and guard.error_class(txn:get_var(Var.POOL), copy.status, copy.text) == "internal" then
        attempts.add(txn, node.server, "internal")
        copy = nil
      end
      if copy and not is_usable(copy) then return end
      if copy and is_new_enough(copy, state.ticket) then
        own = copy
        if found and (is_found_orphan or not is_better(txn, found, own)) then return own end
        if finder and not found then
          if has_lost_finder then return own end
          has_lost_finder = true
          finder = nil
        end
        finder = finder or node_ahead_of(txn, own)
        if not finder then return own end
      else
        failures = failures + 1
      end
      if failures == MAX_FAILED_RESENDS or (found and now_ms() > deadline) then return end
    end
  end

  local function error_reply(txn, text)
    local pool, body = txn:get_var(Var.POOL), txn:get_var(Var.RESEND)
    local calls, is_batch = calls_in(pool, body or "")
    if not body or #calls == 0 then calls, is_batch = { { id = "null" } }, false end
    local reply = txn:reply({ status = guard.form(pool) == "jsonrpc" and 200 or 503, body = error_body(pool, calls, is_batch, text) .. "\n" })
    reply:add_header("content-type", "application/json")
    reply:add_header("cache-control", "no-store")
    reply:add_header(Header.RULE, "block-unavailable")
    return reply
  end

  local function node_reply(txn, copy)
    local reply = txn:reply({ status = copy.status, body = copy.text })
    for name, values in pairs(copy.headers) do
      if name == Header.SHOWN_NODE then
        reply:add_header(Header.NODE, values[0])
      elseif not DROPPED_HEADERS[name] and name ~= Header.NODE and not string.find(name, "^access%-control%-") then
        reply:add_header(name, values[0])
      end
    end
    txn:set_var(Var.RESPONDER, copy.headers[Header.ANSWERED][0])
    txn:set_var(Var.RESENT_TO, copy.headers[Header.NODE][0])
    txn:set_var(Var.VERDICT, "served")
    txn:unset_var(Var.REJECTED)
    attempts.log(txn)
    attempts.conclude(txn, copy.status, copy.text)
    return reply
  end

  local function replace_response(txn, reply)
    end_uncached(txn)
    end_with(txn, reply)
  end

  function replace_with_error(txn, text) replace_response(txn, error_reply(txn, text)) end

  function replace_from(txn, socket, node, max_bytes)
    local copy = call_again(txn, socket, node)
    if copy then replace_response(txn, #copy.text > max_bytes and error_reply(txn, TOO_LONG) or node_reply(txn, copy)) end
    return copy ~= nil
  end

  local function resent_reply(txn, socket, max_bytes, finder, own)
    if not txn:get_var(Var.RESEND) then txn:set_var(Var.REJECTED, 1) end
    local copy = txn:get_var(Var.RESEND) and resend(txn, socket, max_bytes, finder, own)
    if copy then return node_reply(txn, copy) end
    return error_reply(txn, string.format(NO_FLOOR, read_state(txn).height))
  end

  -- True if the responding node was chosen for a lookup, because it may have what the client's own node lacks.
  local function is_from_finder(txn)
    local is_retried = string.find(txn:get_var(Var.TRIED) or "", "=behind")
    return txn:get_var(Var.LOOKUPS) and (is_retried or txn:get_var(Var.AHEAD) == txn.f:srv_name())
  end

  -- Mostly the client has only changed nodes, and the head of its previous one shows that the response is new enough.
  local function is_still_older(txn, socket)
    local responder = responder_of(txn)
    close_reads(socket, txn:get_var(Var.POOL), read_state(txn), responder)
    if not is_older(txn) then return false end
    if not is_trusted(txn, responder.id) then set_own_node(txn, responder) end
    return true
  end

  -- A lookup's result has to be compared with that of the other node, which only `resend` can do.
  function needs_floor_node(txn, socket)
    return not is_from_finder(txn) and not txn:get_var(Var.SIDE_LOOKUP) and is_still_older(txn, socket)
  end

  core.register_action("nodegate_resend", { "http-res" }, function(txn, socket, max_bytes)
    if not is_still_older(txn, socket) then return end
    local responder = responder_of(txn)
    if not attempts.has_failed(txn, responder.server) then attempts.add(txn, responder.server, "older") end
    replace_response(txn, resent_reply(txn, socket, tonumber(max_bytes), is_from_finder(txn) and responder))
  end, 2)

  -- True if any node can serve each call, or it is a lookup by hash that may be about a new block.
  local function may_leave_lane(pool, body)
    for _, call in ipairs((calls_in(pool, body))) do
      local lane = match(call.decision, '"lane":"([^"]*)"') -- `guard.cut` has none for a call that the relay may serve
      local first = match(call.text, '"params"%s*:%s*%[%s*"([%w+/=]+)"') or match(call.text, '"params"%s*:%s*{[^{}]-:%s*"([%w+/=]+)"')
      local is_by_hash = #(first or "") >= MIN_HASH_LENGTH
      if not (LANES_OF_ALL_NODES[lane] or (is_by_hash and LANES_OF_OLD_BLOCKS[lane])) then return false end
    end
    return true
  end

  -- The ticket for a call to `node` that starts now; nil if the request needs none.
  local function ticket_for(txn, socket, node)
    if not txn:get_var(Var.FLOOR) then return end
    close_reads(socket, txn:get_var(Var.POOL), read_state(txn), node)
    if has_batch(txn) then ask_for_block(socket, txn:get_var(Var.POOL), node) end -- its other calls need the floor
    return read_state(txn).ticket
  end

  -- A real receipt has the grade of a preconfirmed one until its node has shown the block. So ask for that.
  local function prove_receipts(txn, socket, copy)
    local _, grades = read_lookups(txn, copy)
    if not string.find(grades, Grade.UNPROVEN, 1, true) then return end
    ask_for_block(socket, txn:get_var(Var.POOL), copy.node, newest_block_number(copy.text))
  end

  -- The reply with which `node` improves on the current response, if it does.
  local function better_reply(txn, socket, node, max_bytes)
    if not is_up(txn, node.server) and not may_leave_lane(txn:get_var(Var.POOL), txn:get_var(Var.RESEND)) then return end
    local own = current_copy(txn)
    local ticket = ticket_for(txn, socket, node)
    local copy = call_again(txn, socket, node)
    if not copy then return end
    if not is_better(txn, copy, own) then
      prove_receipts(txn, socket, copy)
      if not is_better(txn, copy, own) then return end
    end
    if not has_complete_logs(txn, socket, node, copy.text) then return end
    if #copy.text > max_bytes then return finds_missing(txn, copy, own) and error_reply(txn, TOO_LONG) end
    attempts.add(txn, own.node.server, "behind")
    if not ticket or is_new_enough(copy, ticket, true) then return node_reply(txn, copy) end
    return resent_reply(txn, socket, max_bytes, node, own)
  end

  core.register_action("nodegate_side_lookup", { "http-res" }, function(txn, socket, max_bytes)
    local responder, nodes = match(txn:get_var(Var.SIDE_LOOKUP), "^(%S+)(.*)$")
    if responder ~= txn.f:srv_name() or not txn:get_var(Var.RESEND) then return end
    for id, server in string.gmatch(nodes, " (%d+) (%S+)") do
      local reply = better_reply(txn, socket, { id = id, server = server }, tonumber(max_bytes))
      if reply then return replace_response(txn, reply) end
    end
  end, 2)
end
