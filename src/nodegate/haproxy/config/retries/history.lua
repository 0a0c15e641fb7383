
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: retries reads of pruned data.
--
--   lua.nodegate_history SOCKET POOL MAX_BYTES   an action on a "not found" response. Replaces it with the response of a
--                                                least-pruned node, unless that is also "not found" or exceeds MAX_BYTES
--   lua.nodegate_lacks_data                      a sample: present if the response's error means "not found"

local DROPPED_HEADERS = {
  ["accept-encoding"] = true, ["connection"] = true, ["content-length"] = true, ["expect"] = true,
  ["host"] = true, ["keep-alive"] = true, ["te"] = true, ["transfer-encoding"] = true, ["x-forwarded-for"] = true,
}
local TRACE_HEADERS = { traceparent = true, tracestate = true } -- repeated lines are combined
local READ_TIMEOUT_MS = 60 * 1000 -- the pool's timeouts expire first
local MAX_ATTEMPTS = 4 -- nodes to try for an IRI transaction, since IRI does not report its history
local TOO_LARGE = "the response from a node with longer history is too large, request less data at once"

local function retry_headers(txn, pool)
  local headers = {}
  for name, value in string.gmatch(txn:get_var(Var.HEADERS), "([^\r\n:]+): ?([^\r\n]*)") do
    if TRACE_HEADERS[name] and headers[name] then value = headers[name][1] .. "," .. value end
    if not DROPPED_HEADERS[name] then headers[name] = { value } end
  end
  headers[Header.ROUTE] = { pool }
  headers[Header.CLIENT] = { txn:get_var(Var.CLIENT) or txn:get_var(Var.SESS_CLIENT) }
  return headers
end

-- Fill the missing (all nines) transactions of an IRI list from `other`. Also returns whether any are still missing.
local function filled(text, other)
  local theirs, index, missing = {}, 0, false
  for each in string.gmatch(other, '"([9A-Z]+)"') do theirs[#theirs + 1] = each end
  text = string.gsub(text, '"([9A-Z]+)"', function(own)
    index = index + 1
    if string.find(own, "[A-Z]") then return end
    missing = missing or not string.find(theirs[index] or "", "[A-Z]")
    return theirs[index] and '"' .. theirs[index] .. '"'
  end)
  return text, missing
end

-- Up to MAX_ATTEMPTS trusted servers of the history lane besides the one that has responded, in random order.
local function other_servers(txn, pool)
  local backend, names = "pool_" .. pool .. ":history", {}
  for _, server in ipairs(reachable_servers(backend)) do
    local is_usable = server.name ~= txn.f:srv_name() and is_trusted(txn, server.id)
    if is_usable then table.insert(names, math.random(#names + 1), server.name) end
  end
  return { table.unpack(names, 1, math.min(#names, MAX_ATTEMPTS)) }
end

local function too_large(own)
  local id = string.match(own, '"jsonrpc"') and (string.match(own, '"id": ?("[^"]*")') or string.match(own, '"id": ?([^,}]+)'))
  if id then return '{"jsonrpc":"2.0","id":' .. id .. ',"error":{"code":-32000,"message":"' .. TOO_LARGE .. '"}}', 200 end
  if string.match(own, '"data"') then return '{"data":null,"errors":[{"message":"' .. TOO_LARGE .. '"}]}', 200 end
  return '{"error":"' .. TOO_LARGE .. '"}', 502
end

-- Monotonic reads: the node may have had the item because it is ahead, not because it has more history.
local function record_as_seen(txn, response, text)
  local ticket, responder = txn:get_var(Var.FLOOR), response.headers[Header.ANSWERED]
  response.headers[Header.ANSWERED] = nil
  local id, server = string.match(responder and responder[0] or "", "^(%d+) (.+)$")
  if ticket and id and response.status == 200 then guard.floor_check(id .. "|=behind|" .. ticket, server, text) end
end

core.register_fetches("nodegate_lacks_data", function(txn)
  local class = guard.error_class(txn:get_var(Var.POOL), txn.f:status(), txn.f:res_body() or "")
  if class == "not-found" or class == "missing" or class == "pruned" then return class end
end)

core.register_action("nodegate_history", { "http-res" }, function(txn, socket, pool, max_bytes)
  local own, body = txn.f:res_body() or "", txn:get_var(Var.RETRY_BODY)
  local request = {
    url = "http://history" .. txn:get_var(Var.RETRY_PATH), dst = "unix@" .. socket, timeout = READ_TIMEOUT_MS,
    headers = retry_headers(txn, pool), body = body,
  }
  local is_trytes = string.find(own, '^{"trytes"')
  if is_trytes and not string.find(own, "}%s*$") then return end -- only its start is buffered
  local found, text
  for _, server in ipairs(is_trytes and other_servers(txn, pool) or { "" }) do
    request.headers[Header.SERVER] = server ~= "" and { server } or nil
    local response = core.httpclient()[body and "post" or "get"](core.httpclient(), request)
    if is_cut_off(response) then response = nil end
    local missing = true
    if response and is_trytes and response.body then
      text, missing = filled(text or own, response.body)
      found = response
    elseif response and response.status ~= 404 then
      found, text = response, response.body
    end
    if not missing then break end
  end
  if not found or text == own then return end
  local reply = txn:reply({ status = is_trytes and 200 or found.status })
  if #text > math.tointeger(tonumber(max_bytes)) then -- may not fit into a buffer
    local problem, status = too_large(own)
    reply:set_status(status)
    reply:add_header("content-type", "application/json")
    reply:set_body(problem)
  else
    -- A filled list keeps the first node's transactions, which no other node vouches for.
    local responder = not is_trytes and found.headers[Header.ANSWERED]
    if responder then txn:set_var(Var.RESPONDER, responder[0]) end
    record_as_seen(txn, found, text)
    if txn.f:fe_name() ~= "calls" then found.headers[Header.SOURCE] = nil end -- only for the relay
    for name, values in pairs(found.headers) do
      for _, value in pairs(DROPPED_HEADERS[name] and {} or values) do reply:add_header(name, value) end
    end
    reply:set_body(text)
  end
  txn:set_var(Var.VERDICT, "served")
  end_uncached(txn)
  end_with(txn, reply)
end, 3)
