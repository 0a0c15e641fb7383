
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: signed transactions that are sent to a second node. transactions.py has the rules.
--
--   lua.nodegate_transaction                 a sample: the hash of the request's transaction, or NO_HASH; absent for other calls
--   lua.nodegate_confirm_transaction SOCKET  an action on the response to a resent transaction. Replaces it with the hash
--                                            if the node has the transaction already

do
  local NO_HASH = "-"
  local LOOKUP_TIMEOUT_MS = 10 * 1000 -- the timeout of the frontend `reads` expires first
  local BODY_HEADERS = { ["connection"] = true, ["content-encoding"] = true, ["content-length"] = true, ["transfer-encoding"] = true }

  core.register_fetches("nodegate_transaction", function(txn)
    return guard.transaction(txn:get_var(Var.POOL), txn:get_var(Var.DECISION) or "", txn.f:req_body() or "")
  end)

  local function node_finds(txn, socket, hash)
    local pool = txn:get_var(Var.POOL)
    local method = guard.transaction_lookup(pool, txn:get_var(Var.DECISION))
    if not method then return false end
    local body = string.format('{"jsonrpc":"2.0","id":1,"method":"%s","params":["%s"]}', method, hash)
    local response = read_from_node(socket, pool, { server = txn.f:srv_name() }, { body = body }, LOOKUP_TIMEOUT_MS)
    local result = response and match(response.body or "", '"result"%s*:%s*({.*)')
    return result ~= nil and string.find(string.lower(result), hash, 1, true) ~= nil
  end

  local function success_reply(txn, body)
    local reply = txn:reply({ status = 200, body = body })
    for name, values in pairs(txn.http:res_get_headers()) do
      if not BODY_HEADERS[name] then reply:add_header(name, values[0]) end
    end
    return reply
  end

  core.register_action("nodegate_confirm_transaction", { "http-res" }, function(txn, socket)
    local f = txn.f
    local hash, decision = txn:get_var(Var.RESENT), txn:get_var(Var.DECISION)
    local id = guard.cut(decision, "id")
    if hash == NO_HASH or not id or id == NO_ID then return end
    local class = guard.error_class(txn:get_var(Var.POOL), f:status(), f:res_body() or "")
    if class ~= "known" and not (class == "maybe-known" and node_finds(txn, socket, hash)) then return end
    local body = '{"jsonrpc":"2.0","id":' .. id .. ',"result":"' .. hash .. '"}'
    -- Read-your-writes: record that this node has the transaction, as for its own success.
    local lookups = txn:get_var(Var.LOOKUPS)
    if lookups then guard.alternatives(f:be_name(), decision, lookups, f:srv_id(), 200, body, false) end
    txn:set_var(Var.VERDICT, "served")
    if txn:get_var(Var.TRIED) then attempts.conclude(txn, 200, body) end
    end_with(txn, success_reply(txn, body))
  end, 1)
end
