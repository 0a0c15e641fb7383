-- The guard inside HAProxy: hands the policies to the native library, which judges.
--
-- Loaded with `lua-load-per-thread guard.lua MAP LIBRARY POOL=POLICY,… [lua]`; `lua` forces the Lua binding. It gives the configuration
--   ${NODEGATE_GUARD}                the sample with the verdict on the request in hand, for the pool in txn.pool
--   ${NODEGATE_LIMIT}                the rule by which the account's limits refuse the request with the verdict in txn.line, if any
--   ${NODEGATE_TURN}                 the ms that the request stands back in queues, by what its account has used
--   lua.nodegate_cost and others     converters that cut a part out of a verdict: see `Part` in verdict.zig
--   lua.nodegate_policy(POLICY)      the version in force on this thread, "none" before the first
--   lua.nodegate_heights             a converter from a pool to its heights
--   nodegate heights POOL HEIGHTS    a command on the runtime socket
-- nodegate.haproxy.guard.verdict says what a verdict looks like.
--
-- A policy comes from the map, so that a map transaction changes it without a reload. A version is taken over whole or not
-- at all; until then the one before stays in force, and without any all is refused. Each thread has a policy of its own,
-- and changes it between two requests.

local MAP_FILE, LIBRARY, POOLS, BINDING = ...

local open, problem = package.loadlib(LIBRARY, "luaopen_guard")
if not open then error("the guard cannot be loaded: " .. tostring(problem), 0) end
local guard = open()

if not guard.pools(POOLS) then error("the guard cannot read its pools: " .. POOLS, 0) end

-- The configuration has the name of the sample from the environment, because it is another one in Lua.
local native = BINDING ~= "lua" and guard.register()
local SAMPLES = { NODEGATE_GUARD = "var(txn.pool),nodegate_guard", NODEGATE_LIMIT = "var(txn.line),nodegate_limit",
  NODEGATE_TURN = "var(txn.line),nodegate_turn" }
if not native then
  SAMPLES = { NODEGATE_GUARD = "lua.nodegate_guard", NODEGATE_LIMIT = "lua.nodegate_limit", NODEGATE_TURN = "lua.nodegate_turn" }
  core.register_converters("nodegate_time", function(ms)
    return os.date("!%Y-%m-%dT%H:%M:%S", ms // 1000) .. string.format(".%03dZ", ms % 1000)
  end)
  core.register_fetches("nodegate_limit", function(txn)
    local f = txn.f
    return guard.limit(txn:get_var("txn.line") or "", f:sc1_conn_cur() or 0, f:sc1_gpc0_rate() or 0, f:sc2_gpc0_rate() or 0)
  end)
  core.register_fetches("nodegate_turn", function(txn)
    return guard.turn(txn:get_var("txn.line") or "", txn.f:sc1_gpc0_rate() or 0)
  end)
  core.register_fetches("nodegate_guard", function(txn)
    local f = txn.f
    -- `OPTIONS *` has no path: nothing, then, which the head's rules refuse.
    return guard.judge(txn:get_var("txn.pool") or "", f:method(), f:pathq() or "", f:req_hdrs(), f:req_body() or "", f:req_body_size(), f:src())
  end)
  local parts = {
    "concurrent", "budget_10s", "budget_1m", "cost", "timeout", "count", "client_10s", "client_1m", "all_10s", "all_1m", "key", "reason",
    "id", "call", "client", "api_key", "method", "class", "lane", "account", "plain", "main", "cached", "divisible",
    "repeatable", "newest",
  }
  for _, part in ipairs(parts) do
    core.register_converters("nodegate_" .. part, function(verdict) return guard.cut(verdict, part) end)
  end
end
for name, sample in pairs(SAMPLES) do guard.setenv(name, sample) end

local entries = Map.new(MAP_FILE, Map._str)
local in_force = {} -- by its name: the version that this thread obeys, and the pointer to the last one that was tried
for name in string.gmatch(POOLS, "=([^,]+)") do in_force[name] = { version = "none" } end

local function read_texts(name, version, count)
  local texts = {}
  for number = 0, count - 1 do
    local text = entries:lookup(name .. "/" .. version .. "/" .. number)
    if not text then return nil end
    texts[number + 1] = text
  end
  return table.concat(texts, "\n")
end

-- A version that was caught in the middle of a change is tried again; one that is no policy only when it changes.
local function take_over(name, held, at_start)
  local pointer = entries:lookup(name)
  if not pointer or pointer == held.pointer then return end
  local version, count = string.match(pointer, "^(%x+) (%d+)$")
  local texts = version and read_texts(name, version, math.tointeger(tonumber(count)))
  if version and not texts then
    if held.incomplete ~= pointer then core.Alert("nodegate guard: policy " .. name .. " " .. pointer .. " is refused until it is complete") end
    held.incomplete = pointer
    return
  end
  held.pointer = pointer
  if texts and guard.take(name, texts, at_start) then
    held.version = version
    core.Info("nodegate guard: policy " .. name .. " " .. version .. " is in force")
  else
    core.Alert("nodegate guard: policy " .. name .. " " .. pointer .. " is refused: it is no policy")
  end
end

local function take_all_over(at_start)
  for name, held in pairs(in_force) do take_over(name, held, at_start) end
end

core.register_fetches("nodegate_policy", function(_, name)
  local held = in_force[name]
  return held and held.version or "none"
end)

core.register_cli({ "nodegate", "heights" }, "nodegate heights POOL HEAD|OLD|FIRST|OLD|FIRST|OLD|FIRST|FINAL: how far a pool is", function(applet, ...)
  local words = { ... }
  if not guard.heights(words[#words - 1], words[#words]) then applet:send("no such pool\n") end
end)

core.register_converters("nodegate_heights", guard.heights_of)

core.register_init(function() take_all_over(1) end)

local POLL_MS = 100

core.register_task(function()
  while true do
    core.msleep(POLL_MS)
    take_all_over(0)
    local faults = guard.faults()
    if faults > 0 then core.Alert("nodegate guard: it failed, and refused " .. faults .. " requests") end
  end
end)
