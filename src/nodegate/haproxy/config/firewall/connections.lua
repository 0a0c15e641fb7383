
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: the commands with which the daemon closes clients' idle connections (runtime/connections.py).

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
