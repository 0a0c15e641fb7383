
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: the commands with which the daemon closes clients' connections (runtime/connections.py), and a
-- short wait for the body of a refused request.

core.register_cli({ "nodegate", "socket" }, "nodegate socket FD: show a connection's address and its ms of silence", function(applet, ...)
  local descriptor = select(-1, ...)
  local address, silence = guard.peer_address(descriptor), guard.silent_ms(descriptor)
  if address and silence then applet:send(address .. " " .. silence .. "\n") end
end)

-- Closes a client's connection if it has been silent for MS milliseconds. The silence shows that no request has arrived
-- since the daemon listed the connection, and that the descriptor was not reused.
core.register_cli({ "nodegate", "close" }, "nodegate close FD PORT MS: end a connection that has been silent for so long", function(_, ...)
  local descriptor, port, silence = select(-3, ...)
  if (guard.silent_ms(descriptor) or 0) >= tonumber(silence) then guard.disconnect(descriptor, port) end
end)

-- Closes a client's connection if it still comes from ADDRESS, which is given in hex. Only the end of the peer's
-- address is compared, because a dual-stack socket reports an IPv4 address with an IPv6 prefix.
core.register_cli({ "nodegate", "expel" }, "nodegate expel FD PORT ADDRESS: end a connection from this address", function(_, ...)
  local descriptor, port, address = select(-3, ...)
  if string.sub(guard.peer_address(descriptor) or "", -#address) == address then guard.disconnect(descriptor, port) end
end)

local BRIEF_WAITS, BRIEF_WAIT_MS = 10, 50

-- Waits up to half a second for the body of a request that will be refused (firewall/uploads.py). Many clients send the
-- body in a separate packet. An earlier response would lack the call's id, and the late packet could reset the
-- connection.
core.register_action("nodegate_await_briefly", { "http-req" }, function(txn)
  local expected = txn.f:req_hdr_val("content-length")
  for _ = 1, BRIEF_WAITS do
    if txn.f:req_body_len() == expected then return end
    core.msleep(BRIEF_WAIT_MS)
  end
end)
