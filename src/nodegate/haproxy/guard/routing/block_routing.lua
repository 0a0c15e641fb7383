
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: routing by height (block_routing.zig). config/backend/affinity.py has the HAProxy rules.
--
--   ${NODEGATE_BLOCK_SERVER}            the server of a node that has the newest block the request needs, if some lack it
--   lua.nodegate_own_node               a converter from POOL|DECISION to 1 if the request needs its client's own node
--   lua.nodegate_await_block SOCKET     an action for a request that requires a block. Sets txn.ahead to a server that has
--                                       it, if any, and txn.no_block to the error for a response of any other node
--   lua.nodegate_lacks_block            a sample: 1 if the responding node is not known to have that block. The executor
--                                       may then repeat the request
--   lua.nodegate_serving_node           an action: sets txn.ahead to one of the servers in txn.serving
--   nodegate nodes POOL REPORT          a command on the runtime socket
--   nodegate part POOL N COUNT TEXT     the same for a report that is split over COUNT commands
--   nodegate trusted POOL REPORT        another command

local has_block -- (txn, server): false if the request requires a block that the server is not known to have

-- The following are shared with monotonic.lua and log_index.lua.
local LOOK_DELAYS_MS = { 0, 0, 20, 50, 100, 200, 300, 400, 400, 500 } -- between looks for a block: 2 s in all
local LOOK_DEADLINE_MS = 2500

local function now_ms()
  local time = core.now()
  return time.sec * 1000 + time.usec // 1000
end

local function has_batch(txn) return guard.cut(txn:get_var(Var.DECISION), "id") == BATCH_ID end

local function count_in(text, pattern) return select(2, string.gsub(text, pattern, "")) end

-- The highest block that an EVM log, receipt or transaction in the text is in; 0 if there is none.
local function newest_block_number(text)
  local newest = 0
  for digits in string.gmatch(text, '"blockNumber"%s*:%s*"0x(%x+)"') do newest = math.max(newest, tonumber(digits, 16)) end
  return newest
end

local function responder_of(txn) return { id = txn.f:srv_id(), server = txn.f:srv_name() } end

local function is_up(txn, server)
  local exists, up = pcall(txn.f.srv_is_up, txn.f, txn.f:be_name() .. "/" .. server)
  return exists and (up == 1 or up == true)
end

-- True if the request reads logs that the server has not been found to have indexed (log_index.lua).
local function is_unindexed(txn, server)
  return string.find(txn:get_var(Var.UNINDEXED) or "", " " .. server .. " ", 1, true) ~= nil
end

-- trust.zig has the rule that the following apply.
local function is_trusted(txn, id) return guard.is_trusted(txn:get_var(Var.POOL), tonumber(id)) end
local function has_third_parties(txn) return not is_trusted(txn, 0) end

-- What load balancing hashes for a sticky client; nil for one that is spread over the nodes.
local function sticky_key(txn) return match(tostring(txn:get_var(Var.HASH_KEY) or ""), ".*%D.*") end

-- The node that `find_own_node` has found, if any.
local function own_node(txn)
  local id, height, server = match(txn:get_var(Var.OWN_NODE) or "", "^(%d+) (%d+) (.+)$")
  return id and { id = id, height = tonumber(height), server = server }
end

local function set_own_node(txn, node, height) txn:set_var(Var.OWN_NODE, concat({ node.id, height or 0, node.server }, " ")) end

-- What the guard needs to select from a large pool's nodes: a `Query` of shortlist.zig. `named` are further nodes that must be
-- on the list. The selection changes every 100 ms, so that waiting requests ask the same few nodes, and `probe` can limit them.
local shortlisted
do
  local TURN_MS, LANE_SECONDS = 100, 1
  local lanes = {} -- by backend

  local function server_ids_of(backend)
    local now, lane = core.now().sec, lanes[backend]
    if lane and now - lane.at < LANE_SECONDS then return lane.ids end
    local ids = {}
    for _, server in pairs(core.backends[backend].servers) do ids[#ids + 1] = string.pack("I4", tonumber(server:get_puid())) end
    lanes[backend] = { at = now, ids = concat(ids) }
    return lanes[backend].ids
  end

  function shortlisted(txn, named, turn)
    local own = own_node(txn)
    local words = { txn:get_var(Var.PINNED) or "", own and own.server or "", named or "" }
    return server_ids_of(txn.f:be_name()), concat(words, " "), turn or now_ms() // TURN_MS
  end
end

-- HAProxy's HTTP client reports no error for a response that breaks off.
local function is_cut_off(response)
  local length = response and response.headers and response.headers["content-length"]
  return length and #(response.body or "") < tonumber(length[0])
end

-- Send a request to a node through the frontend `reads`. It has a `body`, a `target` or both, and may have `accept`,
-- `is_grpc` and `traceparent`. Returns the node's response, or nil if it has not responded or has failed. A node with only a
-- `client` is left to load balancing, and gets its `id` and `server` here.
local function call_node(socket, pool, node, request, timeout_ms)
  local client = core.httpclient()
  local response = client[request.body and "post" or "get"](client, {
    url = "http://reads" .. (request.target or "/"), dst = "unix@" .. socket, timeout = timeout_ms, body = request.body,
    headers = {
      ["content-type"] = { request.is_grpc and "application/grpc" or "application/json" }, ["te"] = request.is_grpc and { "trailers" },
      ["accept"] = { request.accept or "application/json" },
      ["x-iota-api-version"] = guard.form(pool) == "command" and { "1" } or nil, [Header.POOL] = { pool },
      [Header.CLIENT] = { node.client or "127.0.0.1" }, [Header.SERVER] = node.server and { node.server },
      ["traceparent"] = request.traceparent and { request.traceparent },
      ["content-length"] = request.body and { tostring(#request.body) }, -- not every server accepts a chunked body
    },
  })
  if is_cut_off(response) then return end
  local status = response and response.status or 0
  local has_responded = status == 200 or (request.target and status >= 400 and status < 500)
  local responder = has_responded and response.headers and response.headers[Header.ANSWERED]
  local id, server = match(responder and responder[0] or "", "^(%d+) (.+)")
  if not node.server then
    node.id, node.server = id, server
    return server and response
  end
  if server == node.server then return response end
end

-- Like `call_node`, for one of the gateway's cheap reads. The only node with a client's block may fail a part of its calls,
-- so it counts as unreachable only after several failures, or a timeout.
local function read_from_node(socket, pool, node, request, timeout_ms)
  local MAX_ATTEMPTS = 3
  local deadline = now_ms() + timeout_ms // 2
  local response
  for _ = 1, MAX_ATTEMPTS do
    response = call_node(socket, pool, node, request, timeout_ms)
    local has_failed = not response or guard.error_class(pool, response.status, response.body or "") == "internal"
    if not has_failed or now_ms() > deadline then break end
  end
  if not response and node.server then guard.report_unreachable(pool, node.server) end
  return response
end

-- The header that `field` names, as in `shown_block.read`; nil if it is a field of the body.
local function header_in(field) return match(field, "^@(.+)") end

-- The requests that show whether a node has a block, by default its head; the field with the height; and what that proves.
-- A policy with the table `monotonic` can only ask for the head.
local function block_requests(pool, height)
  local CALLS = { jsonrpc = '{"jsonrpc":"2.0","id":1,"method":"%s","params":[]}', command = '{"command":"%s"}' }
  local EMPTY_GRPC_MESSAGE = "\0\0\0\0\0"
  local field, names = guard.head_requests(pool)
  if not field then
    local height_field, template = guard.block_call(pool)
    if not template then return {} end
    local body = string.gsub(template, "{height:hex}", height and string.format("0x%x", height) or "latest")
    return { { body = body } }, height_field, height and "present" or "head"
  end
  local requests, call = {}, CALLS[guard.form(pool)]
  for name in string.gmatch(names, "%S+") do
    local request = call and { body = string.format(call, name) } or { target = name }
    if header_in(field) then request = { target = name, body = EMPTY_GRPC_MESSAGE, is_grpc = true } end
    table.insert(requests, request)
  end
  return requests, field, "head"
end

-- Ask a node for a block, by default its head, and report it to the guard. Returns the block's height, if the node has
-- one, and the body of its response, if it has responded.
local function ask_for_block(socket, pool, node, height, timeout_ms)
  local DEFAULT_TIMEOUT_MS = 1000
  local requests, field, evidence = block_requests(pool, height)
  local body
  for _, request in ipairs(requests) do
    local started = guard.stamp(pool)
    local response = read_from_node(socket, pool, node, request, timeout_ms or DEFAULT_TIMEOUT_MS)
    if not response then return end
    body = response.body or ""
    local header = header_in(field)
    local text = header and header .. ": " .. (response.headers[header] or { [0] = "" })[0] .. "\r\n" or body
    local found = guard.learn_block(concat({ pool, node.id, node.server, started, evidence, field }, "|"), text)
    if found then return tonumber(found), body end
  end
  return nil, body
end

-- Find out which node load balancing gives the request, by asking that node for its head. No other third party may serve it.
local function find_own_node(txn, socket)
  if not has_third_parties(txn) or txn:get_var(Var.PINNED) or txn:get_var(Var.OWN_NODE) then return end
  local node = { client = sticky_key(txn) or tostring(math.random(1 << 30)) }
  local height = ask_for_block(socket, txn:get_var(Var.POOL), node)
  if node.server then set_own_node(txn, node, height) end
end

local probe -- (socket, pool, node, block): ask a node for the block or its head, unless it has just been asked. True if it has it
local lane_nodes -- shared with log_index.lua

do
  local PROBE_INTERVAL_MS = 100 -- per thread, node and block, however many requests wait
  local NO_BLOCK = '{"code":-32603,"message":"block %d is not available yet, try again soon"}'

  if native then
    guard.setenv("NODEGATE_BLOCK_SERVER", "var(" .. Var.POOL .. "),concat(|," .. Var.HASH_KEY .. "),concat(|," .. Var.DECISION .. "),nodegate_block_server")
  else
    guard.setenv("NODEGATE_BLOCK_SERVER", "lua.nodegate_block_server")
    core.register_fetches("nodegate_block_server", function(txn)
      local input = txn:get_var(Var.POOL) .. "|" .. tostring(txn:get_var(Var.HASH_KEY) or "") .. "|" .. txn:get_var(Var.DECISION)
      return guard.block_server(input, txn.f:sc1_get_gpt0() or 0)
    end)
    core.register_converters("nodegate_own_node", guard.own_node)
  end

  core.register_cli({ "nodegate", "nodes" }, "nodegate nodes POOL REPORT: set the heights of a pool's nodes", function(applet, ...)
    local words = { ... }
    if not guard.set_node_heights(words[#words - 1], words[#words]) then applet:send("invalid node heights\n") end
  end)

  -- The guard gets the report in one piece, so no request sees half of it. All parts arrive on one connection, and so on one
  -- thread. Those of a connection that breaks off are dropped at the next first part.
  local parts = {}
  core.register_cli({ "nodegate", "part" }, "nodegate part POOL N COUNT TEXT: a part of a report for `nodegate nodes`", function(applet, ...)
    local pool, number, count, text = select(-4, ...)
    if number == "1" then parts = { pool = pool } end
    if pool ~= parts.pool or tonumber(number) ~= #parts + 1 then return applet:send("unexpected part\n") end
    table.insert(parts, text)
    if number ~= count then return end
    local report = concat(parts, "|")
    parts = {}
    if not guard.set_node_heights(pool, report) then applet:send("invalid node heights\n") end
  end)

  core.register_cli({ "nodegate", "trusted" }, "nodegate trusted POOL REPORT: set a pool's trusted nodes", function(applet, ...)
    local words = { ... }
    if not guard.set_trusted(words[#words - 1], words[#words]) then applet:send("invalid trusted nodes\n") end
  end)

  -- The usable nodes of the request's lane, which are backups only if there is no other; and whether the block is plausible.
  -- Of a large pool, it returns the client's own node and some others. With a `turn`, all clients get the same.
  function lane_nodes(txn, pool, block, turn)
    local lines, is_plausible = guard.nodes_by_block(pool, block)
    if not lines then
      local home = not turn and "#" .. guard.home_of(pool, txn:get_var(Var.DECISION))
      lines, is_plausible = guard.nodes_by_block(pool, block, shortlisted(txn, home, turn))
    end
    local preferred, others, pinned = {}, {}, txn:get_var(Var.PINNED) -- a quorum read has chosen its node
    local own = own_node(txn)
    if own and is_up(txn, own.server) then -- the guard may not know it
      own.has_block = own.height >= block
      table.insert(preferred, own)
    end
    for id, is_preferred, has, server in string.gmatch(lines, "(%d+) (%d) (%d) ([^\n]+)") do
      if own and server == own.server then
        own.has_block = has == "1"
      elseif (server == pinned or (not pinned and is_trusted(txn, id))) and is_up(txn, server) then
        table.insert(is_preferred == "1" and preferred or others, { id = id, server = server, has_block = has == "1" })
      end
    end
    return #preferred > 0 and preferred or others, is_plausible
  end

  -- A server that is known to have the block: the client's last one if possible.
  local function known_server(txn, nodes)
    local last = txn:get_var(Var.HASH_KEY) and tostring(guard.home_of(txn:get_var(Var.POOL), txn:get_var(Var.DECISION)))
    local own = own_node(txn)
    if own then last = own.id end
    local servers = {}
    for _, node in ipairs(nodes) do
      if node.has_block and node.id == last then return node.server end
      if node.has_block then servers[#servers + 1] = node.server end
    end
    return #servers > 0 and servers[math.random(#servers)] or nil
  end

  local probed = {} -- by pool and server: the block that was last asked for, and when

  function probe(socket, pool, node, block)
    local key = pool .. " " .. node.server
    local last = probed[key]
    if last and last.block == block and now_ms() - last.at < PROBE_INTERVAL_MS then return false end
    probed[key] = { block = block, at = now_ms() }
    return ask_for_block(socket, pool, node, block) == block
  end

  local function await_block(txn, socket, pool, block)
    local deadline, turn = now_ms() + LOOK_DEADLINE_MS, math.random(1000)
    for attempt, delay in ipairs(LOOK_DELAYS_MS) do
      if delay > 0 then core.msleep(delay) end
      local nodes, is_plausible = lane_nodes(txn, pool, block)
      local server = known_server(txn, nodes)
      -- An implausible block is not waited for. One node is asked, because a development chain may leap.
      if server or #nodes == 0 or now_ms() > deadline or (attempt > 1 and not is_plausible) then return server end
      local node = nodes[(turn + attempt) % #nodes + 1]
      if probe(socket, pool, node, block) then return node.server end
    end
  end

  core.register_action("nodegate_await_block", { "http-req" }, function(txn, socket)
    local pool, block = txn:get_var(Var.POOL), guard.required_block(txn:get_var(Var.DECISION))
    -- The error comes first, so that the request fails closed if this action does. The body is gone once a node responds.
    local calls, is_batch = calls_of(txn, pool)
    local errors = concat(errors_for(calls, string.format(NO_BLOCK, block)), ",")
    txn:set_var(Var.NO_BLOCK, is_batch and "[" .. errors .. "]" or errors)
    -- Without any node, HAProxy's own error says more.
    if txn.f:nbsrv() == 0 then return txn:unset_var(Var.AHEAD) end
    find_own_node(txn, socket)
    -- In a lane of other third parties, load balancing chooses, and the response is checked.
    if has_third_parties(txn) and #lane_nodes(txn, pool, block) == 0 then return txn:unset_var(Var.AHEAD) end
    txn:set_var(Var.AHEAD, await_block(txn, socket, pool, block) or "?")
  end, 1)

  function has_block(txn, server)
    if not txn:get_var(Var.NO_BLOCK) then return true end
    if is_unindexed(txn, server) then return false end
    local block = guard.required_block(txn:get_var(Var.DECISION))
    if not block or server == txn:get_var(Var.AHEAD) then return true end
    return guard.has_block(txn:get_var(Var.POOL), block, server)
  end

  core.register_action("nodegate_serving_node", { "http-req" }, function(txn)
    local home, best, best_score = txn:get_var(Var.HASH_KEY) or math.random(1 << 30), nil, -1
    for server in string.gmatch(txn:get_var(Var.SERVING), "[^,]+") do
      if server == txn:get_var(Var.AHEAD) then return end
      local score = txn.c:crc32(home .. server, 1) -- rendezvous hashing keeps a client at one node
      if score > best_score and is_up(txn, server) and has_block(txn, server) then best, best_score = server, score end
    end
    if best then txn:set_var(Var.AHEAD, best) end
  end)

  core.register_fetches("nodegate_lacks_block", function(txn)
    if has_block(txn, txn.f:srv_name()) then return 0 end
    attempts.reject(txn, txn.f:srv_name(), "older")
    return 1
  end)
end
