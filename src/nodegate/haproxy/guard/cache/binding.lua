
---------------------------------------------------------------------------------------------------------
-- The response cache's Lua binding, appended to guard.lua. config/firewall/cache.py has the HAProxy rules that use it.
--
--   ${NODEGATE_ANSWER}       a sample: the cache's action for the current request, see lookup.zig
--   ${NODEGATE_DIVIDE}       the cached calls of the current batch, if it should be split
--   ${NODEGATE_KEEP}         an empty sample that caches the current response
--   ${NODEGATE_SERVER_WITH}  the server of a node that has the newest block the request needs, if some lack it
--   lua.nodegate_ended       a converter for STATUS|MISS_LINE: the request ended without a cacheable response
--   lua.nodegate_logged      a converter from an action and a decision to the decision logged for a cache hit
--   lua.nodegate_wait        an action: waits until the leader of coalesced calls has a response or is gone

local prefix = "var(txn.pool),concat(|,txn.line),nodegate_"
local lookup, split, store = prefix .. "answer", prefix .. "divide", "srv_id,concat(|,txn.answer),nodegate_keep"
local server_with = "var(txn.pool),concat(|,txn.home),concat(|,txn.line),nodegate_server_with"
if not native then
  lookup, split = "lua.nodegate_answer", "lua.nodegate_divide"
  store, server_with = "lua.nodegate_keep", "lua.nodegate_server_with"
  core.register_fetches("nodegate_server_with", function(txn)
    local input = txn:get_var("txn.pool") .. "|" .. tostring(txn:get_var("txn.home") or "") .. "|" .. txn:get_var("txn.line")
    return guard.server_with(input, txn.f:sc1_get_gpt0() or 0)
  end)
  for name, operation in pairs({ answer = guard.lookup, divide = guard.split }) do
    core.register_fetches("nodegate_" .. name, function(txn)
      local f = txn.f
      return operation(txn:get_var("txn.pool") .. "|" .. txn:get_var("txn.line"), f:sc1_get_gpt0() or 0, f:pathq() or "", f:req_hdrs(), f:req_body() or "")
    end)
  end
  core.register_fetches("nodegate_keep", function(txn)
    local f = txn.f
    guard.store(f:srv_id() .. "|" .. txn:get_var("txn.answer"), f:srv_name(), f:res_hdrs(), f:res_body() or "")
  end)
  core.register_converters("nodegate_logged", guard.logged)
end
guard.setenv("NODEGATE_ANSWER", lookup)
guard.setenv("NODEGATE_DIVIDE", split)
guard.setenv("NODEGATE_KEEP", store)
guard.setenv("NODEGATE_SERVER_WITH", server_with)

core.register_converters("nodegate_ended", function(text)
  local status, line = string.match(text, "^(%d+)|(.*)$")
  -- These statuses mean that the client disconnected, so a waiter becomes the leader.
  guard.ended(line, status == "400" or status == "499")
  return ""
end)

local FIRST_TABLE = "st_first" -- as in counters.py
local MAX_PAUSE_MS = 10

core.register_action("nodegate_wait", { "http-req" }, function(txn)
  local line, pause, missing = txn:get_var("txn.answer"), 1, 0
  while string.sub(line, 1, 6) == "later|" do
    core.msleep(pause)
    pause = math.min(2 * pause, MAX_PAUSE_MS)
    -- The leader appears in the table shortly after it gets its ticket.
    local has_leader = txn.c:table_conn_cur(string.match(line, "|(%x+)"), FIRST_TABLE) > 0
    missing = has_leader and 0 or missing + 1
    line = guard.wait(line, missing > 2)
  end
  txn:set_var("txn.answer", line)
end)

local function command(name, count, usage, handler)
  core.register_cli({ "nodegate", name }, "nodegate " .. name .. " " .. usage, function(applet, ...)
    local words = { ... }
    local output = handler(table.unpack(words, #words - count + 1))
    if output then applet:send(output) end
  end)
end

command("seen", 8, "POOL GENERATION HEIGHT MAX_LEAD BLOCK_MS IN_SYNC STICKY PAID: update a pool's cache state", guard.update_pool)
command("answers", 0, ": list cache entries as POOL METHOD BYTES", guard.list)
command("forget", 1, "METHOD|TEXT: purge cache entries; both are hex-encoded, empty matches all", function(words)
  local method, text = string.match(words, "^(%x*)|(%x*)$")
  local function unhex(digits) return (string.gsub(digits, "..", function(pair) return string.char(tonumber(pair, 16)) end)) end
  return method and guard.purge(unhex(method), unhex(text))
end)

-- Subscribers are about to receive a block. txn.told has its number, hash prefixes, and the id and name of a server that has it.
core.register_action("nodegate_told", { "http-req" }, function(txn)
  local height, hashes, id, server = string.match(txn:get_var("txn.told"), "^(%d+) (%x*) (%d*) ?(.*)$")
  guard.announce(txn:get_var("txn.pool"), height or 0, id or "", server or "", hashes or "")
end)
