
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: lists and ranks a backend's servers, and directs a request or its retry to one of them.
--
--   lua.nodegate_server_name    a converter, with a BACKEND: from the id of a server to its name, unless it is draining
--   lua.nodegate_serving_node   an action: sets txn.next_server to one of the servers in txn.serving
--   lua.nodegate_pick           an action on a request from the relay: chooses its node

local function now_ms()
  local time = core.now()
  return time.sec * 1000 + time.usec // 1000
end

-- True if the server with this id is a trusted node. See guard/chain/trust.zig.
local function is_trusted(txn, id) return guard.is_trusted(txn:get_var(Var.POOL), tonumber(id)) end
local function has_third_parties(txn) return not is_trusted(txn, 0) end

-- False if the request requires a block that the server is not known to have, or reads logs that it has not indexed.
local function has_block(txn, name)
  if string.find(txn:get_var(Var.UNINDEXED) or "", " " .. name .. " ", 1, true) then return false end
  local block = txn:get_var(Var.REQUIRED) and guard.required_block(txn:get_var(Var.DECISION))
  return not block or name == txn:get_var(Var.NEXT_SERVER) or guard.has_block(txn:get_var(Var.POOL), block, name)
end

-- True if the server has the blocks and logs that the request needs, and offers its method.
local function can_serve(txn, name)
  local serving = txn:get_var(Var.SERVING)
  return has_block(txn, name) and (not serving or string.find("," .. serving .. ",", "," .. name .. ",", 1, true) ~= nil)
end

local servers = {}

do
  local LIST_SECONDS = 1
  -- The list of a backend's servers is cached only if it is longer than this.
  local MAX_UNCACHED = 16
  local MASK = 0xffffffff

  function servers.is_up(f, backend, name)
    local exists, up = pcall(f.srv_is_up, f, backend .. "/" .. name)
    return exists and is_true(up)
  end

  -- `servers.of` lists a backend's servers that take requests, sorted by name. It caches long lists here, because
  -- reading the servers' state is slow.
  local lists = {}
  function servers.of(backend)
    local now, list = core.now().sec, lists[backend]
    if list and #list > MAX_UNCACHED and now - list.at < LIST_SECONDS then return list end
    list = { at = now }
    for name, server in pairs(core.backends[backend] and core.backends[backend].servers or {}) do
      local state = server:get_stats()
      if state and state.weight > 0 and (string.find(state.status, "^UP") or state.status == "no check") then
        list[#list + 1] = { name = name, id = state.sid, weight = state.weight, is_backup = state.bck > 0 }
      end
    end
    table.sort(list, function(a, b) return a.name < b.name end)
    lists[backend] = list
    return list
  end

  -- List the backend's servers that load balancing may choose: the primaries, or the backups if there is no primary.
  function servers.balanced(backend)
    local all, primaries = servers.of(backend), {}
    for _, server in ipairs(all) do
      if not server.is_backup then table.insert(primaries, server) end
    end
    return #primaries > 0 and primaries or all
  end

  -- Sort a list of servers: trusted nodes, then third parties, then backups. Deprioritised nodes (weight 1) come last
  -- in the first two groups. `seed` rotates equal servers, and the optional predicate `accepts` filters the list.
  function servers.ranked(pool, list, seed, accepts)
    local groups, all = { {}, {}, {}, {}, {} }, {}
    for _, server in ipairs(list) do
      if not accepts or accepts(server) then
        local group = server.weight == 1 and 2 or 1
        if not guard.is_trusted(pool, server.id) then group = group + 2 end
        table.insert(groups[server.is_backup and #groups or group], server)
      end
    end
    for _, group in ipairs(groups) do
      for index = 1, #group do all[#all + 1] = group[(seed + index) % #group + 1] end
    end
    return all
  end

  -- Return the name of the backend for the lane in the guard's `decision`, or the pool's default backend if that lane
  -- has none. For a call that requires trusted nodes, return the copy of that backend without third parties
  -- (backend/credentials.py).
  function servers.backend_of(pool, decision)
    local lane = "pool_" .. pool .. ":" .. (guard.cut(decision, "lane") or "")
    local backend = core.backends[lane] and lane or "pool_" .. pool
    local trusted = backend .. "::trusted"
    return guard.cut(decision, "trust") == "only" and core.backends[trusted] and trusted or backend
  end

  -- List the names of the servers in the lane that the guard's `decision` names: trusted nodes, then third parties,
  -- then backups.
  function servers.listing(pool, decision, seed, only_balanced)
    local list_of = only_balanced and servers.balanced or servers.of
    local listed = {}
    for index, server in ipairs(servers.ranked(pool, list_of(servers.backend_of(pool, decision)), seed)) do listed[index] = server.name end
    return listed
  end

  -- A cache of server names by backend and id.
  local names = {}
  function servers.with_id(backend, id)
    local all, key = core.backends[backend].servers, backend .. " " .. id
    local known = names[key] and all[names[key]]
    if known and tonumber(known:get_puid()) == id then return known end
    names[key] = nil
    for name, server in pairs(all) do
      if tonumber(server:get_puid()) == id then names[key] = name end
    end
    return names[key] and all[names[key]]
  end

  -- A cache for `servers.ids`: by backend, the ids of all its servers as packed 32-bit integers, from which the guard
  -- selects a subset of a large pool (shortlist.zig).
  local id_lists = {}
  function servers.ids(backend)
    local now, lane = core.now().sec, id_lists[backend]
    if lane and now - lane.at < LIST_SECONDS then return lane.ids end
    local ids = {}
    for _, server in pairs(core.backends[backend].servers) do ids[#ids + 1] = string.pack("I4", tonumber(server:get_puid())) end
    id_lists[backend] = { at = now, ids = concat(ids) }
    return id_lists[backend].ids
  end

  -- By HAProxy branch, the first patch release that places a server on the hash ring by its plain id. Earlier releases,
  -- such as the one in Debian 13, apply Bob Jenkins' integer hash to the id.
  local FIRST_PLAIN_PATCH = { ["3.0"] = 13, ["3.2"] = 7 }
  -- Return the SDBM hash that a key must have to fall on the server's first point of HAProxy's hash ring.
  local function ring_position(id)
    local branch, patch = match(core.get_info().Version, "^(%d+%.%d+)%.?(%d*)")
    if (tonumber(patch) or 0) >= (FIRST_PLAIN_PATCH[branch] or 0) then return id * 4096 end
    id = id + 0x7ed55d16 + (id << 12) & MASK
    id = id ~ 0xc761c23c ~ id >> 19
    id = id + 0x165667b1 + (id << 5) & MASK
    id = (id + 0xd3a2646c ~ id << 9) & MASK
    id = id + 0xfd7046c5 + (id << 3) & MASK
    return (id ~ 0xb55a4f09 ~ id >> 16) * 3221225473 & MASK
  end

  -- By server id, a cached key that HAProxy hashes to that server.
  local hash_keys = {}
  -- Have HAProxy's next retry go to the server with this id. HAProxy ignores `use-server` on a retry, but hashes
  -- txn.hash_key again, so this sets that variable to a key which hashes to the server.
  function servers.steer(txn, id)
    local FACTOR, position, number = 65599, not hash_keys[id] and ring_position(id), 0
    local square = FACTOR * FACTOR & MASK
    -- Construct a key whose SDBM hash is the server's position on the hash ring. Try the prefixes "1", "2" and so on,
    -- until three bytes can be appended that give exactly this hash. That takes a few hundred rounds.
    while not hash_keys[id] do
      number = number + 1
      local prefix, hash = tostring(number), 0
      for index = 1, #prefix do hash = hash * FACTOR + string.byte(prefix, index) & MASK end
      local rest = position - hash * square * FACTOR & MASK
      local high, middle, low = rest // square, rest % square // FACTOR, rest % square % FACTOR
      if math.min(high, middle, low) > 0 and math.max(high, low) < 256 then hash_keys[id] = prefix .. string.char(high, middle, low) end
    end
    txn:set_var(Var.HASH_KEY, hash_keys[id])
  end

  core.register_converters("nodegate_server_name", function(id, backend)
    local server = servers.with_id(backend, tonumber(id))
    if server and not is_true(server:is_draining()) then return server:get_name() end
  end)

  core.register_action("nodegate_serving_node", { "http-req" }, function(txn)
    local home, best, best_score = txn:get_var(Var.HASH_KEY) or math.random(1 << 30), nil, -1
    for name in string.gmatch(txn:get_var(Var.SERVING), "[^,]+") do
      if name == txn:get_var(Var.NEXT_SERVER) then return end
      local score = txn.c:crc32(home .. name, 1) -- rendezvous hashing keeps a client at one node
      if score > best_score and servers.is_up(txn.f, txn.f:be_name(), name) and has_block(txn, name) then best, best_score = name, score end
    end
    if best then txn:set_var(Var.NEXT_SERVER, best) end
  end)

  -- Pin the request to the node that the relay has named in txn.pick. If that node is unavailable or already tried,
  -- leave the request unpinned and set txn.pick to "0", which HAProxy may return to the relay as "no such node".
  core.register_action("nodegate_pick", { "http-req" }, function(txn)
    local pool, decision, pick = txn:get_var(Var.POOL), txn:get_var(Var.DECISION), txn:get_var(Var.PICK)
    local named, _, tried = match(pick, " =(.+)"), attempts.of(txn)
    for _, server in ipairs(servers.of(servers.backend_of(pool, decision))) do
      if server.name == named and not tried[named] then
        if not is_trusted(txn, server.id) then txn:set_var(Var.PINNED_THIRD_PARTY, 1) end
        return txn:set_var(Var.PINNED, named)
      end
    end
    txn:set_var(Var.PICK, "0")
  end)
end
