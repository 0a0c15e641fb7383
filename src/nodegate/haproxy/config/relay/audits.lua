
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: copies a random sample of third parties' responses to the relay, with their requests.
-- audits.py has the rules.
--
--   lua.nodegate_sample SOCKET WATCHED SAMPLED MAX_BYTES   a filter. One in WATCHED requests is a candidate, and one in
--                                                          SAMPLED candidates is copied. A batch has a higher chance.

do
  -- The most memory that the copied requests and responses may take in one HAProxy thread.
  local MAX_HELD_BYTES = 64 * 1024 * 1024
  -- Bytes that each audit sample counts against the memory budget on top of its size, so that the budget also limits
  -- the number of samples.
  local OVERHEAD_BYTES = 64 * 1024
  local SEND_TIMEOUT_MS = 5 * 1000
  local CLIENT_FRONTENDS = { clients = true, forwarded = true, calls = true, grpc = true, history = true }

  local held_bytes, held_by_server = 0, {}

  local Sample = { id = "nodegate audit sample", flags = filter.FLT_CFG_FL_HTX }
  Sample.__index = Sample

  -- Creates a filter instance for a random share of the requests. HAProxy runs the others as if the backend had no
  -- filter.
  function Sample:new()
    if math.random(self.watched) == 1 then return setmetatable({ size = 0, sampled = self.sampled }, Sample) end
  end

  function Sample:release()
    if self.size > 0 then
      held_bytes = held_bytes - self.size
      local left = held_by_server[self.server] - self.size
      held_by_server[self.server] = left > 0 and left or nil
    end
    self.size = 0
    self.chunks = nil
  end

  -- Counts `bytes` of this audit sample against the memory budget. Drops the sample if all samples of its node together
  -- now take more than the budget has left, so that one node's unfinished responses cannot crowd out the other nodes'
  -- samples.
  function Sample:hold(bytes)
    self.size = self.size + bytes
    held_bytes = held_bytes + bytes
    held_by_server[self.server] = (held_by_server[self.server] or 0) + bytes
    if held_by_server[self.server] > MAX_HELD_BYTES - held_bytes then self:release() end
  end

  function Sample:send()
    local body = table.concat(self.chunks)
    self.chunks = nil
    self.headers["content-length"] = { tostring(#body) }
    core.register_task(function()
      local client = core.httpclient()
      pcall(client.put, client, { url = "http://relay/samples", dst = Sample.destination, timeout = SEND_TIMEOUT_MS, headers = self.headers, body = body })
      self:release()
    end)
  end

  -- Decides whether to sample the request, and copies it. HAProxy calls this before the backend's rules rewrite the
  -- path.
  function Sample:start_analyze(txn, channel)
    local f = txn.f
    if channel:is_resp() or not CLIENT_FRONTENDS[f:fe_name()] then return end
    local body = f:req_body() or ""
    local _, calls = string.gsub(body, '"method"', "", self.sampled)
    self.weight = math.max(1, calls)
    if math.random(self.sampled) > self.weight then return end
    self.line = f:method() .. " " .. (f:pathq() or "/")
    self.accept = f:req_fhdr("accept")
    self.chunks = { body }
    -- A request body that exceeds HAProxy's buffer is copied as it streams by. Few such bodies stream at once, unless
    -- they come through the relay, which limits their total size. A gRPC call has its size only in the five-byte prefix
    -- of its message.
    local is_grpc = #body > 5 and string.find(f:req_fhdr("content-type") or "", "^application/grpc")
    if #body < (is_grpc and 5 + string.unpack(">I4", body, 2) or f:req_body_size() or 0) then
      self.request_bytes = 0
      self.chunks = {}
      filter.register_data_filter(self, channel)
    end
  end

  function Sample:http_headers(txn, message)
    if not (self.chunks and message:is_resp()) then return end
    self.server = txn.f:srv_name()
    if not self.server or is_trusted(txn, txn.f:srv_id()) then return self:release() end
    local body = table.concat(self.chunks)
    if #body > Sample.max_bytes // 2 then return self:release() end
    self.headers = { ["x-status"] = { tostring(txn.f:status()) }, ["x-accept"] = self.accept and { self.accept } }
    local head = table.concat({ txn:get_var(Var.POOL), self.server, self.weight, #body, self.line }, " ")
    self.chunks = { head, "\n", body }
    self:hold(OVERHEAD_BYTES + #body)
    filter.register_data_filter(self, message.channel)
  end

  function Sample:http_payload(_, message)
    local chunk = self.chunks and message:body()
    if not chunk then return end
    table.insert(self.chunks, chunk)
    if not self.server then
      self.request_bytes = self.request_bytes + #chunk
      if self.request_bytes > Sample.max_bytes // 2 then self:release() end
      return
    end
    self:hold(#chunk)
    -- If a response is too large to copy, the relay still gets the request, marked as truncated. Otherwise a node could
    -- evade audits by padding a wrong result.
    if self.chunks and self.size > Sample.max_bytes then
      -- Drop the oversized response. The first three chunks are a line of metadata, a newline and the request's body.
      self.chunks = { table.unpack(self.chunks, 1, 3) }
      self.headers["x-truncated"] = { "1" }
      self:send()
    end
  end

  function Sample:http_end(_, message)
    if self.chunks and self.server and message:is_resp() then self:send() end
  end

  function Sample:end_analyze(_, channel)
    if self.chunks and channel:is_resp() then self:release() end
  end

  -- The garbage collector releases the memory budget too, because an aborted request may end without any callback.
  Sample.__gc = Sample.release

  core.register_filter("nodegate_sample", Sample, function(class, arguments)
    Sample.destination = "unix@" .. arguments[1]
    -- Each backend has its own copy of the class, and so its own sampling rates.
    class.watched = tonumber(arguments[2])
    class.sampled = tonumber(arguments[3])
    Sample.max_bytes = tonumber(arguments[4])
    return class
  end)
end
