
---------------------------------------------------------------------------------------------------------
-- The response cache's Lua binding, appended to guard.lua. config/caching/cache.py has the HAProxy rules that use it.
--
--   lua.nodegate_cache_end      a converter that reports a request's end without a cacheable response. Its input is
--                               STATUS|MISS_LINE: the HTTP status and the output of the request's cache lookup
--   lua.nodegate_cache_wait     an action: waits until an identical request in flight has a response or is gone
--   lua.nodegate_cache_deliver  a service that sends a large or compressed cache hit
--   lua.nodegate_fill           a filter that caches a response which exceeds HAProxy's buffer, as it streams by

core.register_converters("nodegate_cache_end", function(text)
  local status, line = string.match(text, "^(%d+)|(.*)$")
  -- Release the identical requests that wait for this one's response. If this request's client has disconnected (status
  -- 400 or 499), one of them repeats the call for the others.
  guard.ended(line, status == "400" or status == "499")
  return ""
end)

-- Notify the identical requests that wait for this request's response that nothing was cached. Normally an HAProxy rule
-- does so, with the Lua converter nodegate_cache_end. A Lua action that replaces the response must call this function
-- instead, because HAProxy cannot run that converter within an action.
local function end_uncached(txn)
  local line = txn:get_var(Var.CACHE)
  if not (line and string.find(line, "^first")) then return end
  guard.ended(line, false)
  txn:set_var(Var.CACHE, "")
end

-- The stick table that tracks the requests which have gone to a node on behalf of identical, waiting requests.
-- counters.py defines the table.
local FIRST_TABLE = "st_first"
local MAX_PAUSE_MS = 10
-- The most milliseconds that identical requests wait while the first request's client reads a large response.
-- Afterwards one of them repeats the call, so that a slow reader cannot hold up the others.
local MAX_TRANSFER_MS = 1000

-- Action: let a request wait for the response to an identical request that is already on its way to a node. The waiting
-- request is sent to a node in the other's place if the other has disappeared, has a lower priority in HAProxy's queue,
-- or has a client that reads too slowly.
core.register_action("nodegate_cache_wait", { "http-req" }, function(txn)
  local line, pause, missing, transfer_ms = txn:get_var(Var.CACHE), 1, 0, 0
  local own_delay = guard.queue_delay(txn:get_var(Var.DECISION), txn.f:sc1_gpc0_rate() or 0)
  local tables = txn.c
  while string.sub(line, 1, 6) == "later|" do
    core.msleep(pause)
    local ticket = string.match(line, "|(%x+)")
    local replace
    -- Check that the identical request whose response this one awaits is still in flight, by looking for it in a stick
    -- table. HAProxy adds it there with a short delay, so it counts as gone only after three misses in a row.
    if tables:table_conn_cur(ticket, FIRST_TABLE) > 0 then
      missing = 0
      if tables:table_gpc0(ticket, FIRST_TABLE) > 0 then
        transfer_ms = transfer_ms + pause
        replace = transfer_ms > MAX_TRANSFER_MS
      else
        replace = tables:table_gpt0(ticket, FIRST_TABLE) > own_delay
      end
    else
      missing = missing + 1
      replace = missing > 2
    end
    pause = math.min(2 * pause, MAX_PAUSE_MS)
    line = guard.wait(line, replace)
  end
  txn:set_var(Var.CACHE, line)
end)

-- The size of a string that only enlarges Lua's heap. Lua collects garbage whenever its heap has doubled, which would
-- otherwise happen for nearly every large cache hit.
local BALLAST_BYTES = 1 << 20
local ballast

core.register_service("nodegate_cache_deliver", "http", function(applet)
  ballast = ballast or string.rep("\0", BALLAST_BYTES)
  local action, id, size, encoding = string.match(applet:get_var(Var.CACHE), "^(%a+)%-*|@(%d+)|(%d+)|(%a+)$")
  applet:set_status(200)
  applet:add_header("content-type", "application/json")
  applet:add_header("x-cache", action)
  applet:add_header("vary", "Accept-Encoding")
  if encoding == "gzip" then applet:add_header("content-encoding", encoding) else applet:add_header("content-length", size) end
  applet:start_response()
  local chunk = guard.read(id)
  while chunk ~= "" do
    applet:send(chunk)
    chunk = guard.read(id)
  end
end)

-- The largest response, in bytes, that the Lua filter below collects for the cache while HAProxy streams it to the
-- client. It equals max_response_bytes in lookup.zig.
local MAX_FILL_BYTES = 8 << 20

local Fill = { id = "nodegate cache fill", flags = filter.FLT_CFG_FL_HTX }
Fill.__index = Fill

function Fill:new() return setmetatable({ size = 0 }, Fill) end

function Fill:http_headers(txn, message)
  if not message:is_resp() then return end
  self.id, self.server = string.match(txn:get_var(Var.RESPONDER) or "", "^(%d+) (%S+)")
  if self.id and txn.f:status() == 200 then
    self.headers, self.chunks = txn.f:res_hdrs(), {}
    filter.register_data_filter(self, message.channel)
  else
    guard.ended(txn:get_var(Var.CACHE), false)
  end
end

function Fill:http_payload(txn, message)
  local chunk = self.chunks and message:body()
  if not chunk then return end
  self.size = self.size + #chunk
  self.chunks[#self.chunks + 1] = chunk
  if self.size > MAX_FILL_BYTES then
    self.chunks = nil
    guard.ended(txn:get_var(Var.CACHE), false)
  end
end

function Fill:http_end(txn, message)
  if not (self.chunks and message:is_resp()) then return end
  guard.store(self.id .. "|" .. txn:get_var(Var.CACHE), self.server, self.headers, table.concat(self.chunks))
  self.chunks = nil
end

core.register_filter("nodegate_fill", Fill, function(class) return class end)

local function command(name, count, usage, handler)
  core.register_cli({ "nodegate", name }, "nodegate " .. name .. " " .. usage, function(applet, ...)
    local words = { ... }
    local output = handler(table.unpack(words, #words - count + 1))
    if output then applet:send(output) end
  end)
end

command("seen", 8, "POOL GENERATION HEIGHT MAX_LEAD BLOCK_MS IN_SYNC STICKY PAID: update a pool's cache state", guard.update_pool)
command("trust", 2, "POOL CHAIN,SERVER_ID,...: set a pool's chain id, and the nodes whose responses are not cached", function(pool, numbers)
  guard.set_trust(pool, string.match(numbers, "^(%d+),?(.*)$"))
end)
command("epoch", 5, "POOL NUMBER FIRST_HEIGHT UNTIL ALLOWS_CHANGING: set a pool's current epoch", guard.set_epoch)
command("stats", 0, ": list the cache's counters as POOL HITS MISSES COALESCED ENTRIES BYTES", guard.stats)
command("entries", 0, ": list cache entries as POOL METHOD BYTES", guard.list)
command("forget", 1, "METHOD|TEXT: purge cache entries; both are hex-encoded, empty matches all", function(words)
  local method, text = string.match(words, "^(%x*)|(%x*)$")
  local function unhex(digits) return (string.gsub(digits, "..", function(pair) return string.char(tonumber(pair, 16)) end)) end
  return method and guard.purge(unhex(method), unhex(text))
end)

-- Action: notify the guard of a block that subscribers are about to receive, so that the cache serves nothing older.
-- txn.announced holds the block's number, prefixes of its own and its transactions' hashes, and optionally the id and
-- name of a server that has the block.
core.register_action("nodegate_announce", { "http-req" }, function(txn)
  local height, hashes, id, server = string.match(txn:get_var(Var.ANNOUNCED), "^(%d+) (%x*) ?(%d*) ?(.*)$")
  local is_reorg, addresses = txn.f:req_fhdr(Header.REORG) == "1", txn.f:req_fhdr(Header.SHOWN_TO)
  guard.announce(txn:get_var(Var.POOL), height or 0, id or "", server or "", hashes or "", is_reorg, addresses or "")
end)
