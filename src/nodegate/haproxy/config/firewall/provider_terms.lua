
---------------------------------------------------------------------------------------------------------
-- Appended to guard.lua: checks requests against a provider's limits (providers/quotas.py).
--
--   lua.nodegate_terms             an action that sets txn.counted to the number of calls, txn.refusal to the limit
--                                  in txn.terms that they violate, and txn.called to the method counts, such as
--                                  `eth_call*2,eth_chainId`
--   lua.nodegate_throttled         a sample: present if the pool's error table says that the provider is throttling
--   lua.nodegate_denied            a sample: present if the provider has refused the gateway's account
--   lua.nodegate_provider_refusal  the response to a request that was not sent to the node

local TERMS = "^([^|]*)|([^|]*)|[^|]*|([^|]*)|([^|]*)|(.*)$"
local ERRORS = {
  ["provider-method"] = { -32601, "no node that can take requests now serves " },
  ["provider-range"] = { -32602, "block range too large: the nodes that can take requests now are limited to " },
  ["provider-batch"] = { -32600, "no node that can take requests now accepts this many calls per batch; at most " },
  ["provider-quota"] = { -32005, "no node can take the request now: a provider's quota is exhausted" },
  ["provider-rate"] = { -32005, "no node can take the request now: a provider's rate limit is reached" },
  ["provider-rests"] = { -32005, "no node can take the request now: a provider is throttling requests" },
  ["provider-denied"] = { -32603, "no node can take the request now: a provider has refused it" },
  ["provider-page"] = { -32603, "no node can take the request now: a provider returned an HTML page" },
}
-- The size limit for a batch's list of method counts, such as `eth_call*2,eth_chainId`. The list becomes part of a
-- stick table key; a longer one is omitted.
local MAX_CALLED_BYTES = 160
local terms_cache = {}

local function terms_of(text)
  local terms = terms_cache[text]
  if not terms then
    local policy, pool, batch, blocks, methods = match(text, TERMS)
    terms = { policy = policy, pool = pool, batch = math.tointeger(tonumber(batch)), blocks = math.tointeger(tonumber(blocks)), methods = {} }
    for pattern in string.gmatch(methods, "[^,]+") do
      local parts = {}
      for part in string.gmatch(string.lower(pattern) .. "*", "([^*]*)%*") do parts[#parts + 1] = part end
      terms.methods[#terms.methods + 1] = parts
    end
    -- Replace the whole cache with this provider's parsed limits, so that outdated entries do not accumulate.
    terms_cache = { [text] = terms }
  end
  return terms
end

-- Whether a name matches a glob pattern, given as the parts between its stars.
local function matches(parts, name)
  local at = 1
  for i, part in ipairs(parts) do
    local first, last = string.find(name, part, at, true)
    if not first or i == 1 and first > 1 then return false end
    if i == #parts and i > 1 then return #name - #part + 1 >= at and sub(name, #name - #part + 1) == part end
    at = last + 1
  end
  return #parts > 1 or at == #name + 1
end

local function is_served(patterns, method)
  for _, parts in ipairs(patterns) do
    if matches(parts, string.lower(method)) then return true end
  end
  return #patterns == 0
end

local function violated_term(terms, calls)
  if terms.batch > 0 and #calls > terms.batch then return "provider-batch", terms.batch end
  for _, call in ipairs(calls) do
    local method = guard.cut(call.decision, "method")
    if method and method ~= "-" then
      if not is_served(terms.methods, method) then return "provider-method", method end
      if terms.blocks > 0 and guard.range_blocks(terms.pool, call.text) > terms.blocks then
        return "provider-range", terms.blocks .. " blocks"
      end
    end
  end
end

-- Returns a batch's method counts, such as `eth_call*2,eth_chainId`, sorted by method.
local function list_of(calls)
  local times, names = {}, {}
  for _, call in ipairs(calls) do
    local method = guard.cut(call.decision, "method")
    -- A batch with a refused method, or one that the policy does not list, gets no per-method counts, because clients
    -- could invent any number of names.
    if sub(call.decision, 1, 1) ~= "o" or method == "unlisted" then return "" end
    if not times[method] then names[#names + 1] = method end
    times[method] = (times[method] or 0) + 1
  end
  table.sort(names)
  for i, name in ipairs(names) do names[i] = times[name] > 1 and name .. "*" .. times[name] or name end
  return concat(names, ",")
end

core.register_action("nodegate_terms", { "http-req" }, function(txn)
  local terms = terms_of(txn:get_var(Var.TERMS))
  if not guard.form(terms.pool) or guard.form(terms.pool) == "rest" then return end
  local calls, is_batch = calls_in(terms.pool, txn.f:req_body() or "")
  if #calls == 0 then return end
  txn:set_var(Var.COUNTED, #calls)
  if not is_batch then txn:set_var(Var.ID, calls[1].id) end
  local list = list_of(calls)
  if #list > 0 and #list <= MAX_CALLED_BYTES then txn:set_var(Var.CALLED, list) end
  local rule, detail = violated_term(terms, calls)
  if rule then
    txn:set_var(Var.REFUSAL, rule)
    txn:set_var(Var.REASON, tostring(detail))
  end
end)

core.register_fetches("nodegate_throttled", function(txn)
  local _, is_throttling = guard.error_class(txn:get_var(Var.POOL), txn.f:status(), txn.f:res_body() or "")
  -- If the provider is not throttling, return no value at all: HAProxy would treat even nil as a present sample.
  if is_throttling then return "yes" end
end)

-- Errors of these classes are about the call, whatever their status, and the gateway acts on them.
local ABOUT_CALL = { pruned = true, unsupported = true, ["range-limit"] = true, ["result-limit"] = true }

core.register_fetches("nodegate_denied", function(txn)
  local status = txn.f:status()
  local class = guard.error_class(txn:get_var(Var.POOL), status, txn.f:res_body() or "")
  if class == "plan" or class == "rate-limit" or (status >= 401 and status <= 403 and not ABOUT_CALL[class]) then return "yes" end
end)

core.register_fetches("nodegate_provider_refusal", function(txn)
  local rule = ERRORS[txn:get_var(Var.REFUSAL)]
  local text = rule[2] .. (txn:get_var(Var.REASON) or "")
  local terms = txn:get_var(Var.TERMS)
  local pool = terms and terms_of(terms).pool or txn:get_var(Var.POOL)
  local form = pool and guard.form(pool)
  -- REST errors have `code` and `message` too, because the beacon API requires them.
  if form == "rest" then return '{"code":429,"message":"' .. text .. '","error":"' .. text .. '"}' end
  if form ~= "jsonrpc" then return '{"error":"' .. text .. '"}' end
  local calls, is_batch = calls_of(txn, pool)
  local responses = errors_for(calls, '{"code":' .. rule[1] .. ',"message":"' .. text .. '"}')
  return is_batch and #calls <= MAX_RESPONSES and "[" .. concat(responses, ",") .. "]" or responses[1] or ""
end)
