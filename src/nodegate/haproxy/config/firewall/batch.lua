
---------------------------------------------------------------------------------------------------------
-- Behind guard.lua: an answer for each call of a batch that is refused as a whole, or fails at nodes. One refused call among others
-- comes back by itself, and is answered as any (refusals.py).
--
--   lua.nodegate_answers(ERROR)      an answer for each call with the error, which is JSON in hex digits
--   lua.nodegate_errors              a service that answers each call of a batch that is refused as a whole
--                                   with the error in txn.error

local concat, match, sub = table.concat, string.match, string.sub

local MOST_ANSWERS = 200 -- in one text, which has to fit into a buffer
local NO_ID = "*" -- of a call that wants no answer

-- What the library says of a call: its group, where its text stands, and the verdict on it alone.
local CALL = "%d+|(%d+)|(%d+)\n([^\n]*\n([^\n]*)\n[^\n]*\n[^\n]*\n[^\n]*)\n"

-- The calls of a body, and whether it is a batch.
local function calls_in(pool, body)
  local calls = {}
  for start, length, verdict, id in string.gmatch(guard.calls(pool, body) or "", CALL) do
    calls[#calls + 1] = { text = sub(body, start + 1, start + length), verdict = verdict, id = id ~= "" and id or "null" }
  end
  return calls, match(body, "^%s*%[") ~= nil
end

local function error_answer(call, problem)
  return '{"jsonrpc":"2.0","id":' .. call.id .. ',"error":' .. problem .. "}"
end

local function answer(applet, status, answers, retry_after)
  local text = #answers > 0 and "[" .. concat(answers, ",") .. "]" or ""
  applet:set_status(status)
  applet:add_header("content-type", "application/json")
  applet:add_header("content-length", tostring(#text))
  applet:add_header("cache-control", "no-store")
  if retry_after then applet:add_header("retry-after", "0" .. retry_after) end -- see haproxy/config/backend/error_responses.py
  applet:start_response()
  applet:send(text)
end

-- The calls of a request whose body is still there, and whether it is a batch; one without an id where none can be found.
local function calls_of(txn, pool)
  local id = guard.cut(txn:get_var("txn.line") or "", "id") or txn:get_var("txn.id")
  if id and id ~= "[" and id ~= NO_ID then return { { id = id } }, false end
  local calls, several = calls_in(pool, txn.f:req_body() or "")
  if #calls > 0 then return calls, several end
  return { { id = "null" } }, false
end

local function errors_for(calls, problem)
  local answers = {}
  for _, call in ipairs(calls) do
    if call.id ~= NO_ID then answers[#answers + 1] = error_answer(call, problem) end
  end
  return answers
end

local function unhex(text)
  return (string.gsub(text, "%x%x", function(pair) return string.char(tonumber(pair, 16)) end))
end

core.register_fetches("nodegate_answers", function(txn, problem)
  local calls, several = calls_of(txn, txn:get_var("txn.pool") or "")
  if not several then return errors_for(calls, unhex(problem))[1] or "" end
  if #calls > MOST_ANSWERS then return error_answer({ id = "null" }, unhex(problem)) end
  return "[" .. concat(errors_for(calls, unhex(problem)), ",") .. "]"
end)

core.register_service("nodegate_errors", "http", function(applet)
  local calls = calls_in(applet:get_var("txn.pool"), applet:receive())
  local answers = errors_for(calls, applet:get_var("txn.error"))
  applet:add_header("x-nodegate-rule", applet:get_var("txn.rule"))
  answer(applet, math.tointeger(applet:get_var("txn.status")), answers, applet:get_var("txn.retry"))
end)
