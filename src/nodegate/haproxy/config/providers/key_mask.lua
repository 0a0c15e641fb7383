-- A filter that overwrites a node's key with asterisks wherever the node repeats it in a response (key_mask.py).
--
-- txn.key_forms has the strings to mask: percent-encoded, separated by commas, the longest first. A mask is as long as
-- what it hides, so Content-Length stays true and bodies stream.

local find, sub, rep = string.find, string.sub, string.rep

local function decoded(list)
  local forms = {}
  for form in string.gmatch(list, "[^,]+") do
    forms[#forms + 1] = string.gsub(form, "%%(%x%x)", function(hex) return string.char(tonumber(hex, 16)) end)
  end
  return forms
end

local function masked(text, forms)
  for _, form in ipairs(forms) do
    local first, last = find(text, form, 1, true)
    if first then
      local parts, from = {}, 1
      while first do
        parts[#parts + 1] = sub(text, from, first - 1)
        from = last + 1
        first, last = find(text, form, from, true)
      end
      parts[#parts + 1] = sub(text, from)
      text = table.concat(parts, rep("*", #form))
    end
  end
  return text
end

-- The number of bytes at the end of `text` that may be the beginning of the provider's API key, whose rest has not
-- arrived yet.
local function undecided(text, forms)
  local longest = 0
  for _, form in ipairs(forms) do
    local initial = sub(form, 1, 1)
    local at = find(text, initial, math.max(1, #text - #form + 2), true)
    while at and sub(text, at) ~= sub(form, 1, #text - at + 1) do at = find(text, initial, at + 1, true) end
    if at then longest = math.max(longest, #text - at + 1) end
  end
  return longest
end

local function mask_headers(message, forms)
  for name, values in pairs(message:get_headers()) do
    local all = name .. "\n" .. table.concat(values, "\n", 0, #values) -- HAProxy numbers the values from 0
    if masked(all, forms) ~= all then
      message:del_header(name)
      for index = 0, #values do message:add_header(masked(name, forms), masked(values[index], forms)) end
    end
  end
end

local KeyMask = { id = "nodegate key mask", flags = filter.FLT_CFG_FL_HTX }
KeyMask.__index = KeyMask

function KeyMask:new() return setmetatable({ removed = "", at = 0 }, KeyMask) end

function KeyMask:http_headers(txn, message)
  if not message:is_resp() then return end
  self.forms = decoded(txn:get_var(Var.KEY_FORMS))
  local line = message:get_stline()
  local status, reason = math.tointeger(tonumber(line.code)), masked(line.reason, self.forms)
  if reason ~= line.reason then message:set_status(status, reason) end
  mask_headers(message, self.forms)
  -- gRPC bodies are not masked: gRPC has its errors in headers, and a streamed message must not wait for the next one
  -- just because its last byte could begin a key.
  local is_grpc = find(txn.f:res_fhdr("content-type") or "", "^application/grpc")
  if status ~= 101 and not is_grpc then filter.register_data_filter(self, message.channel) end
end

-- Overwrites the provider's API key in the buffered part of a response's body. Returns the number of bytes to forward,
-- or nothing to forward all.
--
-- A key may span two chunks, so trailing bytes that could begin one are not forwarded yet. They cannot simply stay in
-- the buffer, because HAProxy may not read on until it is empty. So once all else is sent, they move to `self.removed`,
-- and a later call reinserts them at the offset `self.at`. The buffer is modified only after all forwarded bytes have
-- left it, so that the masked data fits.
function KeyMask:forwardable(message)
  local body = message:body() or ""
  local text = self.removed == "" and body or sub(body, 1, self.at) .. self.removed .. sub(body, self.at + 1)
  if text == "" then return end
  local safe, is_sending = masked(text, self.forms), message:output() > 0
  local held = message:eom() and 0 or undecided(safe, self.forms)
  if held == #safe then
    if is_sending then return 0 end
    if message:may_recv() then
      if body ~= "" then message:set("") end
      self.removed, self.at = safe, 0
      return
    end
    -- The node has ended the body by closing the connection, so no more of a key can follow.
    held = 0
  end
  if safe ~= body then
    if is_sending then return 0 end
    self.removed = ""
    -- Write the masked data back to HAProxy's buffer. It includes bytes that an earlier call took out as the possible
    -- start of a key, so it may not fit. In that case, write what fits and leave a byte unforwarded, so that HAProxy
    -- calls the filter again.
    if message:set(safe) ~= #safe then
      if message:set(sub(safe, 1, #body)) ~= #body then error("a response of a node with a key cannot be masked") end
      local forwarded = math.min(#body - 1, #safe - held)
      self.removed, self.at = sub(safe, #body + 1), #body - forwarded
      return forwarded
    end
  end
  if held > 0 then return #safe - held end
end

-- Delays for the filter's wake-up timer. While the filter withholds bytes that may begin an API key, it has HAProxy
-- call it again every 20 ms, because HAProxy may not do so by itself. The timer cannot be cancelled, and would keep
-- firing once expired, so afterwards it is set to the far future.
local RETRY_MS, NEVER_MS = 20, 1700000000

function KeyMask:http_payload(_, message)
  local count = self:forwardable(message)
  if count or self.has_timer then filter.wake_time(count and RETRY_MS or NEVER_MS) end
  self.has_timer = count ~= nil
  if count then return count end
end

core.register_filter("nodegate_key_mask", KeyMask, function(class) return class end)
