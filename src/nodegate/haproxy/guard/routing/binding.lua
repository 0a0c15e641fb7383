
---------------------------------------------------------------------------------------------------------
-- The Lua binding for routing by block height and for monotonic reads. This file is appended to guard.lua.
--
--   nodegate nodes and others   runtime commands that set a pool's node heights, heads and trusted nodes

-- Return "older" if the response may be older than what its client has seen. Otherwise record the response as seen.
local function is_older(txn)
  local f, ticket = txn.f, txn:get_var(Var.FLOOR)
  local detour = (txn:get_var(Var.NEXT_SERVER) or "") .. "|" .. (txn:get_var(Var.TRIED) or "")
  -- The policy may say that a method's block height is in a response header, written `@NAME`. That name is part of
  -- `ticket`, and the guard then needs the response's headers instead of its body.
  local names_header = string.find(ticket, "@", 1, true)
  return guard.floor_check(f:srv_id() .. "|" .. detour .. "|" .. ticket, f:srv_name(), names_header and f:res_hdrs() or f:res_body() or "")
end

do
  local function report(name, subject, set)
    core.register_cli({ "nodegate", name }, "nodegate " .. name .. " POOL REPORT: set a pool's " .. subject, function(applet, ...)
      if not set(select(-2, ...)) then applet:send("invalid " .. subject .. "\n") end
    end)
  end

  report("nodes", "node heights", guard.set_node_heights)
  report("heads", "heads", guard.set_heads)
  report("trusted", "trusted nodes", guard.set_trusted)

  -- The parts received so far of a list of node heights that the daemon has split over several commands. The guard gets
  -- the list in one piece, so no request sees half of it. All parts arrive on one connection, and so on one thread. A
  -- new first part discards an unfinished list.
  local parts = {}
  core.register_cli({ "nodegate", "part" }, "nodegate part POOL N COUNT TEXT: a part of a report for `nodegate nodes`", function(applet, ...)
    local pool, number, count, text = select(-4, ...)
    if number == "1" then parts = { pool = pool } end
    if pool ~= parts.pool or tonumber(number) ~= #parts + 1 then return applet:send("unexpected part\n") end
    table.insert(parts, text)
    if number ~= count then return end
    local whole = concat(parts, "|")
    parts = {}
    if not guard.set_node_heights(pool, whole) then applet:send("invalid node heights\n") end
  end)
end
