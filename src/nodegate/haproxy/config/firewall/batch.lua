
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: one error response per call for a batch that is refused as a whole or fails at the nodes. A
-- single refused call of a batch comes back from the relay on its own, and is handled like any request (refusals.py).
--
--   lua.nodegate_error_body(ERROR)  a response for each call with ERROR, which is hex-encoded JSON
--   lua.nodegate_errors             a service that responds to each call of a refused batch with txn.error

local concat, match, sub = table.concat, string.match, string.sub

-- The most error responses in one body, which must fit into an HAProxy buffer.
local MAX_RESPONSES = 200

-- The pattern for one call in the guard's listing of a batch. It captures the call's offset and length in the body, the
-- guard's five-line decision on that call, and the call's JSON-RPC id, which is the decision's second line.
local CALL = "%d+|(%d+)|(%d+)\n([^\n]*\n([^\n]*)\n[^\n]*\n[^\n]*\n[^\n]*)\n"

-- Returns the JSON-RPC calls in a request body, each with its JSON, id and guard's decision, and whether it is a batch.
local function calls_in(pool, body)
  local calls = {}
  for start, length, decision, id in string.gmatch(guard.calls(pool, body) or "", CALL) do
    calls[#calls + 1] = { text = sub(body, start + 1, start + length), decision = decision, id = id ~= "" and id or "null" }
  end
  return calls, match(body, "^%s*%[") ~= nil
end

local function error_response(call, problem)
  return '{"jsonrpc":"2.0","id":' .. call.id .. ',"error":' .. problem .. "}"
end

local function respond(applet, status, responses, retry_after)
  local text = #responses > 0 and "[" .. concat(responses, ",") .. "]\n" or ""
  applet:set_status(status)
  applet:add_header("content-type", "application/json")
  applet:add_header("content-length", tostring(#text))
  applet:add_header("cache-control", "no-store")
  -- The leading zero stops ethers 6 from reading the seconds as milliseconds (`retry_after` in contract/errors.py).
  if retry_after then applet:add_header("retry-after", "0" .. retry_after) end
  applet:start_response()
  applet:send(text)
end

-- Returns the request's JSON-RPC calls, whose ids an error response needs, and whether they form a batch. If neither an
-- id nor the body is still available, it returns one call with the id null.
local function calls_of(txn, pool)
  local id = guard.cut(txn:get_var(Var.DECISION) or "", "id") or txn:get_var(Var.ID)
  if id and id ~= BATCH_ID and id ~= NO_ID then return { { id = id } }, false end
  local calls, is_batch = calls_in(pool, txn:get_var(Var.RESEND) or txn.f:req_body() or "")
  if #calls > 0 then return calls, is_batch end
  return { { id = "null" } }, false
end

local function errors_for(calls, problem)
  local responses = {}
  for _, call in ipairs(calls) do
    if call.id ~= NO_ID then responses[#responses + 1] = error_response(call, problem) end
  end
  return responses
end

local function unhex(text)
  return (string.gsub(text, "%x%x", function(pair) return string.char(tonumber(pair, 16)) end))
end

local function error_body(txn, problem)
  local calls, is_batch = calls_of(txn, txn:get_var(Var.POOL) or "")
  if not is_batch then return errors_for(calls, unhex(problem))[1] or "" end
  if #calls > MAX_RESPONSES then return error_response({ id = "null" }, unhex(problem)) end
  return "[" .. concat(errors_for(calls, unhex(problem)), ",") .. "]"
end

core.register_fetches("nodegate_error_body", error_body)

core.register_service("nodegate_errors", "http", function(applet)
  local calls = calls_in(applet:get_var(Var.POOL), applet:receive())
  local responses = errors_for(calls, applet:get_var(Var.ERROR))
  applet:add_header(Header.RULE, applet:get_var(Var.RULE))
  respond(applet, math.tointeger(applet:get_var(Var.STATUS)), responses, applet:get_var(Var.RETRY))
end)
