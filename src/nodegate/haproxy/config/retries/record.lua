
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: tells the relay which nodes are up, and which have the blocks that a request needs or that its
-- client has seen. contract/referrals.py describes the fields.
--
--   lua.nodegate_record   a service that responds to a `RecordQuery`

local record = {}

do
  -- In a large pool, the guard gives the relay only a rotating subset of the nodes. This is the rotation period in
  -- milliseconds, within which all waiting requests probe the same few nodes.
  local TURN_MS = 100
  -- Maximum number of each backend's servers that the relay gets as candidates for a retry.
  local MAX_MEMBERS = 16

  -- The daemon's map of the trusted servers that have recently failed `prefer_trusted` calls: from
  -- `POOL/SERVER/CLASS/STATE` to the Unix time at which the state ends. Its path must match contract/paths.py.
  local doubts = Map.new("maps/unpreferred.map", Map._str)

  function record.encode(fields)
    local parts = {}
    for name, value in pairs(fields) do
      if value then
        local text = tostring(value)
        parts[#parts + 1] = name .. ":" .. #text .. ":" .. text
      end
    end
    return concat(parts)
  end

  function record.decode(text)
    local fields, position = {}, 1
    while position <= #text do
      local name, length, start = match(text, "^([%w_]+):(%d+):()", position)
      position = start + length
      fields[name] = sub(text, start, position - 1)
    end
    return fields
  end

  -- Return the guard's monotonic-read state for a client, as a string: the client's floor, then a line per node that
  -- says whether the node has that block. In a large pool, only a subset of the nodes is listed, which always includes
  -- the `named` servers.
  function record.floor(backend, ticket, named, release)
    return guard.floor_state(ticket, release) or guard.floor_state(ticket, release, servers.ids(backend), named, now_ms() // TURN_MS)
  end

  -- Return a string with a line per node that says whether it has `block`, and a flag that is true if the block is
  -- close enough to the head to wait for.
  --
  -- In a large pool, only a rotating subset of the nodes is listed. For calls such as eth_getLogs the subset is fixed,
  -- so that the relay can reuse its cached knowledge of which nodes have indexed the logs.
  local function nodes_by_block(query, block, named)
    local lines, is_plausible = guard.nodes_by_block(query.pool, block)
    if lines then return lines, is_plausible end
    return guard.nodes_by_block(query.pool, block, servers.ids(query.backend), named, query.logs_method and 0 or now_ms() // TURN_MS)
  end

  -- Return a trusted server's flags `d` (in doubt) and `l` (gets no `prefer_trusted` calls). A server on trial gets one
  -- such call at a time.
  local function doubt_flags(query, name, is_busy)
    local subject = concat({ query.pool, name, guard.cut(query.decision, "class") or "", "" }, "/")
    local function is_in(state) return os.time() < tonumber(doubts:lookup(subject .. state) or 0) end
    if is_in("lost") or (is_busy and is_in("trial")) then return "dl" end
    return (is_in("trial") or is_in("strain")) and "d" or ""
  end

  -- Describe the servers in the backend without third parties of the request's lane; nil if the pool has none.
  local function trusted_lines(query)
    local backend, home = servers.backend_of(query.pool, query.decision) .. "::trusted", guard.home_of(query.pool, query.decision)
    if not core.backends[backend] then return end
    local lines = {}
    for index, server in ipairs(servers.ranked(query.pool, servers.balanced(backend), tonumber(query.seed) or 0)) do
      local state = (index <= MAX_MEMBERS or server.id == home) and core.backends[backend].servers[server.name]
      if state then
        local load, limit = state:get_cur_sess() + state:get_pend_conn(), state:get_maxconn()
        local flags = "t" .. ((limit == 0 or load < limit) and "r" or "") .. doubt_flags(query, server.name, load > 0)
        table.insert(lines, server.id == home and 1 or #lines + 1, server.name .. " " .. flags .. " " .. limit .. "\n")
      end
    end
    return concat(lines)
  end

  -- Create a collector for the servers that are described to the relay. Return an empty list, an empty table of flags
  -- by server name, and a function `add(id, name)` that enters a server in both. The flags are `u` (up), `t` (trusted),
  -- `k` (has `block`), and those of `doubt_flags`.
  local function server_list(f, query, block)
    local list, flags = {}, {}
    local function add(id, name)
      if flags[name] then return end
      table.insert(list, { id = id, name = name })
      flags[name] = (servers.is_up(f, query.backend, name) and "u" or "") .. (guard.is_trusted(query.pool, tonumber(id)) and "t" or "")
      if query.preference and match(flags[name], "t") then flags[name] = flags[name] .. doubt_flags(query, name) end
      if block and guard.has_block(query.pool, block, name) then flags[name] = flags[name] .. "k" end
    end
    return list, flags, add
  end

  -- Collect the candidates for a retry, by calling `add(id, name)` for a limited number of servers per lane, trusted
  -- primaries first. Return the lanes' full server lists under these keys:
  -- - `b`: the request's lane;
  -- - `m`: the pool's default lane, if the request looks up an item, such as a transaction, that other nodes may have;
  -- - `h`: the lane of the least-pruned nodes, if the requested data may have been pruned.
  local function members_of(query, add)
    local main = "pool_" .. query.pool
    local lanes = { b = servers.balanced(query.backend) }
    if query.alternatives then lanes.m = servers.of(main) end
    if query.history_lane then lanes.h = servers.balanced(main .. ":" .. query.history_lane) end
    for _, flag in ipairs({ "b", "m", "h" }) do
      for index, server in ipairs(servers.ranked(query.pool, lanes[flag] or {}, math.random(1000))) do
        if index <= MAX_MEMBERS then add(server.id, server.name) end
      end
    end
    return lanes
  end

  local function add_memberships(query, lanes, flags)
    for flag, members in pairs(lanes) do
      for _, server in ipairs(members) do
        if flags[server.name] then flags[server.name] = flags[server.name] .. flag .. (flag == "m" and server.is_backup and "s" or "") end
      end
    end
    local lane = core.backends["pool_" .. query.pool .. ":" .. (query.history_lane or "blocks")]
    for name in pairs(lane and flags or {}) do
      if lane.servers[name] then flags[name] = flags[name] .. "p" end
    end
  end

  -- Describe the pool's nodes for the relay: which are up, are trusted, and have the blocks that the request in `query`
  -- needs. The fields go into `out` (see `RecordText` in contract/referrals.py). If `with_members` is set, the
  -- candidates for a retry are listed too.
  function record.write(f, query, out, with_members)
    local pool, backend, main = query.pool, query.backend, "pool_" .. query.pool
    local block = tonumber(query.block) or guard.required_block(query.decision)
    local list, flags, add = server_list(f, query, block)
    local lanes = with_members and members_of(query, add)
    out.home_id = guard.home_of(pool, query.decision)
    local ids = (query.alternatives or "") .. (out.home_id > 0 and out.home_id or "")
    local named = (query.named or "") .. " " .. string.gsub(ids, "%d+", "#%0")
    out.floor = query.ticket and record.floor(backend, query.ticket, named, query.release ~= nil)
    if block or query.logs_method then out.by_block, out.is_plausible = nodes_by_block(query, block or 0, named) end
    for id, name in string.gmatch("\n" .. (out.by_block or "") .. (out.floor or ""), "\n(%d+) %d %d [%d ]-(%S+)%f[\n]") do add(id, name) end
    for word in string.gmatch(named, "%S+") do
      local id = match(word, "^#(%d+)$")
      local server = id and servers.with_id(main, tonumber(id)) or core.backends[main].servers[word]
      if server then add(server:get_puid(), server:get_name()) end
    end
    if lanes then add_memberships(query, lanes, flags) end
    for index, server in ipairs(list) do list[index] = server.id .. " " .. server.name .. " " .. flags[server.name] .. "\n" end
    out.servers = concat(list)
    out.stamp = guard.stamp(pool)
    out.lane_size = f:nbsrv(backend)
    out.has_third_parties = not guard.is_trusted(pool, 0)
    if out.has_third_parties and query.ticket then out.is_floor_unconfirmed = guard.floor_is_unconfirmed(query.ticket) end
    if not query.logs_method then return end
    out.seen = guard.floor_for_relay(pool .. "|" .. query.decision)
    out.has_late_nodes = guard.has_late_logs(pool)
  end

  core.register_service("nodegate_record", "http", function(applet)
    local query, out = record.decode(applet:receive()), {}
    if query.unreachable then guard.report_unreachable(query.pool, query.unreachable) end
    if query.learn then out.learned = guard.learn_block(query.pool .. "|" .. query.learn, query.text or "") end
    for server, outcome, subject in string.gmatch(query.counts or "", "(%S+) (%S+) ([^\n]+)") do
      guard.count(query.backend, server, outcome, subject)
    end
    -- A reload may have removed the request's backend.
    local has_lane = query.listing or core.backends[query.backend] ~= nil
    if query.listing then
      out.listing = concat(servers.listing(query.pool, query.decision, tonumber(query.seed) or 0, query.listing == "balanced"), " ")
    elseif query.trusted then
      out.trusted = trusted_lines(query)
    elseif query.tagged then
      local height, digest = math.tointeger(tonumber(query.block or 0)), math.tointeger(tonumber(query.digest or 0))
      out.tagged_height, out.tagged_digest = guard.see_tagged(query.pool, query.tagged, height, digest, query.release ~= nil)
    elseif has_lane and not query.counts then
      record.write(applet.f, query, out)
    end
    local text = record.encode(out)
    applet:set_status(has_lane and 200 or 404)
    applet:add_header("content-length", tostring(#text))
    applet:start_response()
    applet:send(text)
  end)
end
