
---------------------------------------------------------------------------------------------------------
-- HAProxy's converters and sample fetches for API keys and billing. This file is appended to guard.lua.
-- config/firewall/api_keys.py has the rules that use them.
--
-- *Billing* a request means adding its calls to its API key's usage. A *receipt* is a string that lists these calls. It
-- is created when the request is admitted, and kept until the response.
--
--   lua.nodegate_url_key             from TARGET|POOL to the key in the path or query, if any
--   lua.nodegate_url_without_key     from TARGET|POOL to the path and query with all keys removed
--   lua.nodegate_authorization_key   from HEADERS|POOL to the key in the Authorization header, if any
--   lua.nodegate_leaking_headers     from HEADERS|POOL to the names of the other headers that contain a key (leaks.zig)
--   lua.nodegate_logged_path         from a path to its start, with anything that may be a key masked
--   lua.nodegate_charge              from a decision to a receipt (usage.zig), or to the name of an exceeded quota
--   lua.nodegate_hand_over           from STATUS|VERDICT|RECEIPT to the receipt for the relay
--   lua.nodegate_bill_at_end         a fetch: defers billing to the response's end, and returns a stick table key
--   ${NODEGATE_SETTLE}               a fetch without a value: bills the receipt in txn.charged if the call was served

local DIRECTORY = string.match(LIBRARY, "^(.*)/")
-- The file in which the daemon publishes the stored API keys. Its name must match contract/paths.py.
local KEYS_FILE = DIRECTORY .. "/api-keys"

local function settle(txn, status)
  guard.settle(txn:get_var(Var.CHARGED), txn:get_var(Var.POOL), txn:get_var(Var.VERDICT) or "", status)
end

-- End the request by sending `reply` to the client.
--
-- HAProxy's http-after-response rules normally add the request to its API key's usage. If the guard runs without native
-- converters, these rules would re-enter Lua from `txn:done`, which crashes HAProxy. So this function then records the
-- usage itself. For a call from the relay, it lists the usage in a response header instead, and the relay records it.
local function end_with(txn, reply)
  local receipt = txn:get_var(Var.CHARGED)
  if receipt and not native then
    if txn.f:fe_name() ~= Frontend.CALLS then
      settle(txn, reply.status)
    elseif receipt ~= "charged" then
      reply:add_header(Header.CHARGED, receipt)
    end
    txn:unset_var(Var.CHARGED)
  end
  txn:set_var(Var.ENDED, 1)
  txn:done(reply)
end

if not native then
  for _, name in ipairs({ "url_key", "url_without_key", "authorization_key", "leaking_headers", "logged_path" }) do
    core.register_converters("nodegate_" .. name, function(text) return guard.convert_key(text or "", name) end)
  end
  core.register_converters("nodegate_charge", guard.charge)
  core.register_converters("nodegate_hand_over", guard.hand_over)
  core.register_fetches("nodegate_settle", function(txn) settle(txn, txn.f:status()) end)
end
local NATIVE_SETTLE = "var(" .. Var.CHARGED .. "),nodegate_settle"
guard.setenv("NODEGATE_SETTLE", native and NATIVE_SETTLE or "lua.nodegate_settle")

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
  local names = guard.convert_key(txn.f:req_hdrs() .. "|" .. txn:get_var(Var.POOL), "leaking_headers")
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
