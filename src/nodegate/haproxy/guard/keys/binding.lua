
---------------------------------------------------------------------------------------------------------
-- The Lua part of API keys and billing. This file is appended to guard.lua. config/firewall/api_keys.py has the rules.
--
-- *Billing* a request means adding its calls to its API key's usage. A *receipt* is a string that lists these calls. It
-- is created when the request is admitted, and kept until the response.
--
--   lua.nodegate_bill_at_end   a fetch: defers billing to the response's end, and returns a stick table key
--   lua.nodegate_redact_keys   an action: overwrites the headers that would leak a key to a node

local DIRECTORY = string.match(LIBRARY, "^(.*)/")
-- The file in which the daemon publishes the stored API keys. Its name must match contract/paths.py.
local KEYS_FILE = DIRECTORY .. "/api-keys"

-- End the request by sending `reply` to the client.
local function end_with(txn, reply)
  txn:set_var(Var.ENDED, 1)
  txn:done(reply)
end

do
  -- The stick table that tracks whether streamed responses have ended or failed. Its name must match counters.py.
  local STREAMED_TABLE = "st_streamed"
  -- The responses that this thread is still streaming, by stick table key. Each is added to its API key's usage only
  -- when it has ended successfully.
  local streamed = {}

  core.register_fetches("nodegate_bill_at_end", function(txn)
    local receipt = txn:get_var(Var.CHARGED)
    local ticket = string.match(receipt, "^[^|]+")
    streamed[ticket] = { receipt = receipt, pool = txn:get_var(Var.POOL) }
    txn:unset_var(Var.CHARGED)
    return ticket
  end)

  -- Add the streamed responses that have ended successfully to their API keys' usage. A worker that is stopping after a
  -- reload also adds the unfinished ones, because it exits with its last response and would not run this callback
  -- again.
  table.insert(on_poll, function()
    local is_stopping = next(streamed) and core.get_info().Stopping == 1
    for ticket, each in pairs(streamed) do
      local entry = core.backends[STREAMED_TABLE].stktable:lookup(ticket) or { conn_cur = 0, http_fail_cnt = 0 }
      if entry.conn_cur == 0 or is_stopping then
        guard.settle(each.receipt, each.pool, "served", entry.http_fail_cnt == 0 and 200 or 502)
        streamed[ticket] = nil
      end
    end
  end)
end

-- Overwrite the values of headers that would leak an API key to a node. The headers themselves stay, because HAProxy
-- and the relay rely on the presence of Origin or Via to see that a request comes from a web page or through a proxy,
-- and not from a local client.
core.register_action("nodegate_redact_keys", { "http-req" }, function(txn)
  local names = guard.leaking_headers(txn.f:req_hdrs() .. "|" .. txn:get_var(Var.POOL))
  for name in string.gmatch(names or "", "%S+") do txn.http:req_set_header(name, "redacted") end
end)

guard.count_keys_in(DIRECTORY)
guard.refresh_keys(KEYS_FILE)

core.register_cli({ "nodegate", "keys" }, "nodegate keys: load the stored API keys now", function() guard.refresh_keys(KEYS_FILE) end)

local uncounted, uncounted_reported_at = 0, 0

table.insert(on_poll, function()
  uncounted = uncounted + guard.refresh_keys(KEYS_FILE)
  if uncounted > 0 and core.now().sec >= uncounted_reported_at + 60 then
    core.Alert("nodegate guard: the usage of " .. uncounted .. " requests with an API key could not be written to " .. DIRECTORY)
    uncounted, uncounted_reported_at = 0, core.now().sec
  end
end)
