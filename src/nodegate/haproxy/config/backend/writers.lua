
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: moves a transaction whose order does not matter from a node with a long queue to another node,
-- and lets its sender read from the node that took it. writers.py has the rules.
--
--   lua.nodegate_leave_queue       an action: sets txn.next_server to the least busy trusted node, if the node that
--                                  would get the request has a long queue
--   lua.nodegate_mark_up BACKEND   an action: marks the responding server as up in that backend

do
  -- The load at which transactions move from their client's sticky node to another one: active plus queued requests,
  -- divided by the server's maxconn. Below it they wait, so that one node knows all of a client's transactions.
  local LONG_QUEUE_LOAD = 1.5

  local function load_of(backend, name)
    local server = core.backends[backend].servers[name]
    if not server or server:get_maxconn() == 0 then return 0 end
    return (server:get_cur_sess() + server:get_pend_conn()) / server:get_maxconn()
  end

  -- Guesses the client's sticky server from the queues. Returns the id of the server with the longest queue if the
  -- client's requests in flight could make up half of that queue, and otherwise nil.
  local function filled_by_client(txn, backend)
    local longest, id = 0, nil
    for _, server in pairs(core.backends[backend].servers) do
      local length = server:get_pend_conn()
      if length > longest then longest, id = length, tonumber(server:get_puid()) end
    end
    local earlier = (txn.f:sc1_conn_cur() or 1) - 1
    if 2 * earlier >= longest then return id end
  end

  -- The name of the server that the request is about to go to, if that is known.
  local function destination(txn, backend)
    if txn:get_var(Var.NEXT_SERVER) then return txn:get_var(Var.NEXT_SERVER) end
    local pool, key = txn:get_var(Var.POOL), txn:get_var(Var.HASH_KEY)
    local follows_write = key and not txn:get_var(Var.BALANCED)
    local written_to = follows_write and tonumber(guard.last_write(key .. "|" .. pool) or "")
    -- HAProxy has not chosen a server yet, so guess it: the one that took the client's last transaction, else the one
    -- whose queue the client fills, else the one that last responded to the client.
    local id = written_to or filled_by_client(txn, backend) or guard.home_of(pool, txn:get_var(Var.DECISION))
    local server = servers.with_id(backend, id)
    return server and server:get_name()
  end

  core.register_action("nodegate_mark_up", { "http-res" }, function(txn, backend)
    local name = txn.f:srv_name()
    if not name or servers.is_up(txn.f, backend, name) then return end
    local server = core.backends[backend].servers[name]
    if server then server:check_force_up() end
  end, 1)

  core.register_action("nodegate_leave_queue", { "http-req" }, function(txn)
    local backend = txn.f:be_name()
    local own = destination(txn, backend)
    local least = own and load_of(backend, own) or 0
    if least < LONG_QUEUE_LOAD then return end
    local _, tried = attempts.of(txn)
    -- Move the transaction only to a trusted node. If third parties were candidates, one could flood another node's
    -- queue in order to receive that node's transactions.
    for _, server in ipairs(servers.balanced(backend)) do
      local load = load_of(backend, server.name)
      local is_suitable = server.weight > 1 and not tried[server.name] and can_serve(txn, server.name)
      if load < least and is_suitable and is_trusted(txn, server.id) then
        least = load
        txn:set_var(Var.NEXT_SERVER, server.name)
      end
    end
  end)
end
