-- The guard's Lua program: loads the native library into HAProxy and supplies it with policies. It is appended to
-- contract.lua, and uses that file's constants.
--
-- Loaded with `lua-load-per-thread guard.lua MAP LIBRARY POOL=POLICY,…`. MAP is the HAProxy map that holds the
-- policies. The library's converters, such as `nodegate_guard`, need no Lua: see haproxy.zig.
--
-- The program provides
--   lua.nodegate_policy(POLICY)    the policy's version on this thread, or "none" if it is not loaded yet
--   nodegate heights POOL HEIGHTS  the runtime command with which the daemon sets a pool's head, finalized and pruning
--                                  heights
--
-- Updating the map changes a policy without a reload. Each thread enforces its copy of the old version until it has
-- loaded the whole new one, and switches between requests. A pool without a loaded policy refuses every request.

local MAP_FILE, LIBRARY, POOLS = ...

local guard = assert(package.loadlib(LIBRARY, "luaopen_guard"))()

if not guard.pools(POOLS) then error("the guard cannot read its pools: " .. POOLS, 0) end

local entries = Map.new(MAP_FILE, Map._str)
-- This thread's state for each policy, by name:
-- - `version`: the version that the thread enforces.
-- - `pointer`: the policy's entry in HAProxy's map ("VERSION LINES") when the thread last tried to load it.
local active = {}
for name in string.gmatch(POOLS, "=([^,]+)") do active[name] = { version = "none" } end

local function read_source(name, version, count)
  local lines = {}
  for number = 0, count - 1 do
    local line = entries:lookup(name .. "/" .. version .. "/" .. number)
    if not line then return nil end
    lines[number + 1] = line
  end
  return table.concat(lines, "\n")
end

-- Load a policy's current version from HAProxy's map of policies into this thread, if it has changed. A version that is
-- incomplete during a map update is retried at the next poll. An invalid one is skipped until the policy's map entry
-- changes.
local function activate(name, state, at_start)
  local pointer = entries:lookup(name)
  if not pointer or pointer == state.pointer then return end
  local version, count = string.match(pointer, "^(%x+) (%d+)$")
  local source = version and read_source(name, version, math.tointeger(tonumber(count)))
  if version and not source then
    if state.incomplete ~= pointer then core.Alert("nodegate guard: policy " .. name .. " " .. pointer .. " is refused until it is complete") end
    state.incomplete = pointer
    return
  end
  state.pointer = pointer
  if source and guard.load(name, source, at_start) then
    state.version = version
    core.Info("nodegate guard: policy " .. name .. " " .. version .. " is active")
  else
    core.Alert("nodegate guard: policy " .. name .. " " .. pointer .. " is refused: it is invalid")
  end
end

local function activate_all(at_start)
  for name, state in pairs(active) do activate(name, state, at_start) end
end

core.register_fetches("nodegate_policy", function(_, name)
  local state = active[name]
  return state and state.version or "none"
end)

core.register_cli({ "nodegate", "heights" }, "nodegate heights POOL HEAD|OLD|FIRST|OLD|FIRST|OLD|FIRST|FINAL|CACHEABLE: set a pool's block heights", function(applet, ...)
  local words = { ... }
  if not guard.set_heights(words[#words - 1], words[#words]) then applet:send("no such pool\n") end
end)

-- In a response header, the relay lists block and transaction hashes that are not finalized yet, as `HASH=HEIGHT`. This
-- action stores them in the guard, so that later requests for these hashes bypass the persistent cache, which holds
-- only finalized data.
core.register_action("nodegate_unfinalized", { "http-res" }, function(txn)
  for hash, height in string.gmatch(txn.f:res_fhdr(Header.UNFINALIZED), "(%S+)=(%d+)") do
    guard.unfinalized(txn:get_var(Var.POOL), hash, tonumber(height))
  end
end)

-- Attach the previous worker's shared memory (shared.zig), or create a new segment. The segment's id is kept in a file
-- next to the guard's library. The file's name contains the library's digest, so only workers with the same library
-- share a segment, unless the daemon has copied the file for a library with the same memory layout.
local function share_state()
  local path, previous = LIBRARY .. ".shm", ""
  local file = io.open(path)
  if file then
    previous = file:read("l") or ""
    file:close()
  end
  local handle = guard.share(previous)
  if handle == nil then return guard.restore_heights() end
  file = handle and io.open(path, "w")
  if not file then return core.Warning("nodegate guard: no shared memory, so a reload forgets what clients have seen and sent") end
  file:write(handle, "\n")
  file:close()
end

core.register_init(function()
  share_state()
  activate_all(1)
end)

local POLL_MS = 100

-- Callbacks that the guard's other Lua files add, to be run every POLL_MS. They must not yield. They share one task,
-- because waking a task costs more than their work.
local on_poll = {}

core.register_task(function()
  while true do
    core.msleep(POLL_MS)
    activate_all(0)
    for _, poll in ipairs(on_poll) do poll() end
    local panics = guard.panics()
    if panics > 0 then core.Alert("nodegate guard: " .. panics .. " requests refused after an internal error") end
  end
end)
