
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: keeps the list of a request's discarded attempts. HAProxy and the relay both add to it when
-- they retry.
--
-- txn.tried has ` SERVER=REASON` for each, in order: see contract/attempts.py.

local attempts = {}

do
  local WORD = "([^ =]+)=(%a+)"
  -- The map from server names to node ids. Its path must match contract/paths.py.
  local node_ids = Map.new("maps/nodes.map", Map._str)

  -- Return the request's discarded attempts as a list of { server, reason }, and a table of each server's last reason.
  function attempts.of(txn)
    local list, reasons = {}, {}
    for server, reason in string.gmatch(txn:get_var(Var.TRIED) or "", WORD) do
      table.insert(list, { server = server, reason = reason })
      reasons[server] = reason
    end
    return list, reasons
  end

  -- Count the request's discarded attempts for which `matches(attempt)` is true.
  function attempts.count(txn, matches)
    local count = 0
    for _, attempt in ipairs((attempts.of(txn))) do
      if matches(attempt) then count = count + 1 end
    end
    return count
  end

  -- Add the request's discarded attempts to its access log line, by editing the log fields inside the guard's decision.
  -- A separate variable in the log format would slow down all requests, not only retried ones.
  function attempts.log(txn)
    local start, fields, rest = string.match(txn:get_var(Var.DECISION), "^([^\n]*\n[^\n]*\n)([^\n]*)(.*)$")
    -- Skip the gateway's own calls: the guard's decision on them has no access log fields to extend.
    if not start then return end
    local words = {}
    for index, attempt in ipairs((attempts.of(txn))) do
      local node = node_ids:lookup(attempt.server .. "/" .. txn:get_var(Var.POOL)) or attempt.server
      words[index] = node .. "=" .. attempt.reason
    end
    fields = string.gsub(fields, ',"tried":"[^"]*"', "")
    fields = fields .. ',"tried":"' .. table.concat(words, " ") .. '"'
    local resent_to = txn:get_var(Var.RESENT_TO)
    if resent_to then fields = fields .. ',"resent_to":"' .. resent_to .. '"' end
    txn:set_var(Var.DECISION, start .. fields .. rest)
  end

  function attempts.add(txn, server, reason)
    txn:set_var(Var.TRIED, (txn:get_var(Var.TRIED) or "") .. " " .. server .. "=" .. reason)
    attempts.log(txn)
  end

  local NODE_FAULTS = { internal = true, missing = true, pruned = true, unsupported = true, refused = true }

  -- Update the nodes' statistics once a retried request has its final response. If that is a success, the call counts
  -- as rescued by failover. The earlier nodes' errors then count as confirmed faults, since the request was evidently
  -- valid.
  function attempts.conclude(txn, status, body)
    local backend, list, reasons = txn.f:be_name(), attempts.of(txn)
    if #list == 0 then return end
    local outcome, method, needs_more, is_null = guard.classify(txn:get_var(Var.DECISION), backend, status, body, txn:get_var(Var.RESEND) or "")
    if outcome ~= "ok" or (needs_more and method ~= "batch") then return end
    -- Nodes whose earlier responses were invalid are blamed only if the final response is a 2xx that is not HTML. If
    -- the last node also returns a redirect or an HTML page, the request itself has caused those responses.
    local is_document = status // 100 == 2 and not string.find(txn.f:res_fhdr("content-type") or "", "html", 1, true)
    for server in string.gmatch(is_document and txn:get_var(Var.SUSPECTS) or "", "%S+") do
      guard.count(backend, server, "invalid", method)
      guard.count(backend, server, "confirmed-invalid", method)
    end
    for server, reason in pairs(reasons) do
      if NODE_FAULTS[reason] then guard.count(backend, server, "confirmed-" .. reason, method) end
    end
    local is_still_missing = list[1].reason == "behind" and is_null
    if not is_still_missing then guard.count(backend, list[1].server, "rescued-" .. list[1].reason, method) end
  end
end
