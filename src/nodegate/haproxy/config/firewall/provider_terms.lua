
---------------------------------------------------------------------------------------------------------
-- Behind guard.lua: what the provider of a node would refuse (haproxy/provider_terms.py).
--
--   lua.nodegate_terms     an action that counts the calls of a request in txn.counted, names in txn.refusal the term of
--                          txn.terms that they break, and in txn.called what is called how often, such as `eth_call*2,eth_chainId`
--   lua.nodegate_not_taken the answer to a request that the node did not get

local TERMS = "^([^|]*)|([^|]*)|[^|]*|([^|]*)|([^|]*)|(.*)$"
local WORDS = {
  ["provider-method"] = { -32601, "no node that can take requests now serves " },
  ["provider-range"] = { -32602, "block range too large: the nodes that can take requests now are limited to " },
  ["provider-batch"] = { -32600, "no node that can take requests now takes so many calls at once; at most " },
  ["provider-quota"] = { -32005, "no node can take the request now: a provider's quota is spent" },
  ["provider-rate"] = { -32005, "no node can take the request now: a provider's rate is reached" },
  ["provider-rests"] = { -32005, "no node can take the request now: a provider has had enough" },
  ["provider-page"] = { -32603, "no node can take the request now: a provider answers with a page" },
}
local LONGEST_LIST = 160 -- bytes of txn.called, which find room in the key of a counter
local terms_read = {}

local function terms_of(text)
  local terms = terms_read[text]
  if not terms then
    local policy, pool, batch, blocks, methods = match(text, TERMS)
    terms = { policy = policy, pool = pool, batch = math.tointeger(tonumber(batch)), blocks = math.tointeger(tonumber(blocks)), methods = {} }
    for pattern in string.gmatch(methods, "[^,]+") do
      local parts = {}
      for part in string.gmatch(string.lower(pattern) .. "*", "([^*]*)%*") do parts[#parts + 1] = part end
      terms.methods[#terms.methods + 1] = parts
    end
    terms_read = { [text] = terms } -- the newest alone: they change seldom, and must not pile up
  end
  return terms
end

-- How many blocks an eth_getLogs searches, as providers count them: both ends are some. 1 where that is not known.
local function blocks_searched(text, pool)
  local function block(name)
    local found = match(text, '"' .. name .. '"%s*:%s*"([^"]*)"')
    if found == "earliest" then return 0 end
    return found and match(found, "^0x%x+$") and tonumber(found) or guard.head(pool)
  end
  local first, last = block("fromBlock"), block("toBlock")
  return first and last and not match(text, '"blockHash"%s*:%s*"') and last - first + 1 or 1
end

-- Whether a name fits a pattern, whose parts stand between its stars.
local function fits(parts, name)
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
    if fits(parts, string.lower(method)) then return true end
  end
  return #patterns == 0
end

local function broken_term(terms, calls)
  if terms.batch > 0 and #calls > terms.batch then return "provider-batch", terms.batch end
  for _, call in ipairs(calls) do
    local method = guard.cut(call.verdict, "method")
    if method and method ~= "-" then
      if not is_served(terms.methods, method) then return "provider-method", method end
      if method == "eth_getLogs" and terms.blocks > 0 and blocks_searched(call.text, terms.pool) > terms.blocks then
        return "provider-range", terms.blocks .. " blocks"
      end
    end
  end
end

-- The same text for all batches of these calls.
local function list_of(calls)
  local times, names = {}, {}
  for _, call in ipairs(calls) do
    local method = guard.cut(call.verdict, "method")
    if sub(call.verdict, 1, 1) ~= "o" or method == "unlisted" then return "" end -- clients could make names up
    if not times[method] then names[#names + 1] = method end
    times[method] = (times[method] or 0) + 1
  end
  table.sort(names)
  for i, name in ipairs(names) do names[i] = times[name] > 1 and name .. "*" .. times[name] or name end
  return concat(names, ",")
end

core.register_action("nodegate_terms", { "http-req" }, function(txn)
  local terms = terms_of(txn:get_var("txn.terms"))
  if not guard.form(terms.pool) or guard.form(terms.pool) == "rest" then return end
  local calls, several = calls_in(terms.pool, txn.f:req_body() or "")
  if #calls == 0 then return end
  txn:set_var("txn.counted", #calls)
  if not several then txn:set_var("txn.id", calls[1].id) end
  local list = list_of(calls)
  if #list > 0 and #list <= LONGEST_LIST then txn:set_var("txn.called", list) end
  local rule, detail = broken_term(terms, calls)
  if rule then
    txn:set_var("txn.refusal", rule)
    txn:set_var("txn.reason", tostring(detail))
  end
end)

core.register_fetches("nodegate_not_taken", function(txn)
  local rule = WORDS[txn:get_var("txn.refusal")]
  local text = rule[2] .. (txn:get_var("txn.reason") or "")
  local terms = txn:get_var("txn.terms")
  local pool = terms and terms_of(terms).pool
  local form = pool and guard.form(pool)
  -- With the fields that the beacon API requires.
  if form == "rest" then return '{"code":429,"message":"' .. text .. '","error":"' .. text .. '"}' end
  if form ~= "jsonrpc" then return '{"error":"' .. text .. '"}' end
  local calls, several = calls_of(txn, pool)
  local answers = errors_for(calls, '{"code":' .. rule[1] .. ',"message":"' .. text .. '"}')
  return several and #calls <= MOST_ANSWERS and "[" .. concat(answers, ",") .. "]" or answers[1] or ""
end)
