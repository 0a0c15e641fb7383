
---------------------------------------------------------------------------------------------------------
-- Checks the status and headers of third parties' responses. This file is appended to contract.lua, and screening.py
-- has the HAProxy rules. The argument API has five lists of what a response may contain:
-- STATUSES|TYPES|ERROR_TYPES|HEADERS|RULES. RULES is for a third party that is itself a nodegate gateway: it has the
-- allowed prefixes of X-Nodegate-Rule, the header in which that gateway says why it declined a request.
--
--   lua.nodegate_discard_invalid API   an action, while HAProxy can still retry: makes it retry an invalid response
--   lua.nodegate_screen API            an action: refuses an invalid response, and filters the headers of a valid one

local SWITCHING_PROTOCOLS, NO_CONTENT, PARTIAL_CONTENT, HELD_BACK = 101, 204, 206, 425
local BAD_GATEWAY, GATEWAY_TIMEOUT = 502, 504
local JSON = "application/json"

local function set_of(list)
  local set = {}
  for item in string.gmatch(list, "[^,]+") do set[item] = true end
  return set
end

local FRAMING = set_of("content-length,transfer-encoding,vary")
local HANDSHAKE = set_of("connection,upgrade,sec-websocket-accept,sec-websocket-protocol,sec-websocket-extensions")

-- The patterns that some of a third party's response headers must match, or they are removed. Location must be
-- alphanumeric, so that it cannot redirect to another site. Retry-After must be under 100 s.
local VALUES = { location = "^%w+$", ["retry-after"] = "^%d%d?$", ["content-encoding"] = "^[Gg][Zz][Ii][Pp]$" }

-- A cache of the parsed lists of statuses, content types and headers that third parties may return, keyed by the
-- unparsed string from haproxy.cfg. It needs no size limit, because each pool has only a few such strings.
local apis = {}

local function api_of(text)
  if not apis[text] then
    local statuses, types, error_types, headers, rules = string.match(text, "^(.*)|(.*)|(.*)|(.*)|(.*)$")
    local api = { statuses = set_of(statuses), types = set_of(types), error_types = set_of(error_types), rules = set_of(rules) }
    api.headers, api.prefixes = set_of(headers .. ",content-encoding,retry-after"), {}
    for prefix in string.gmatch(headers, "([^,]+)%*") do api.prefixes[prefix] = true end
    apis[text] = api
  end
  return apis[text]
end

local function has_prefix(text, prefixes)
  for prefix in pairs(prefixes) do
    if string.sub(text, 1, #prefix) == prefix then return true end
  end
  return false
end

-- Returns a header's only value in lower case, or `default` if the header is absent. For a repeated header it returns
-- ",", which all callers treat as invalid: clients differ in which of the values they use, so checking one would not be
-- safe.
local function sole(values, default)
  if not values then return default end
  return values[1] and "," or string.lower(values[0])
end

-- Returns the Content-Type without its parameters, such as "application/json". Returns nil, meaning invalid, if the
-- header lists several types, because a browser would use the last one.
local function media_type(headers)
  local value = sole(headers["content-type"], "")
  return not string.find(value, ",", 1, true) and (string.match(value, "^([^%s;]+)%s*;") or value) or nil
end

local function is_empty(txn, status, headers)
  if status == NO_CONTENT or sole(headers["content-length"]) == "0" then return true end
  return is_true(txn.f:internal_htx_has_eom()) and txn.f:res_body_len() == 0
end

-- Whether a third party that is itself a nodegate gateway has declined the request, for example because it is full or
-- denies the method. HAProxy turns such a refusal into status 425, to retry it elsewhere (providers/quotas.py).
local function is_held_back(txn, status) return status == HELD_BACK and txn:get_var(Var.HELD_BACK) == txn.f:srv_name() end

local function has_type(api, status, name) return api.types[name] or (status >= 400 and api.error_types[name]) end

-- Whether the body is JSON despite its content type: some correct nodes and proxies give JSON another type, or none. A
-- compressed body cannot be read here, so it counts as JSON unless it is declared as HTML or XML.
local function is_mislabelled_json(txn, api, headers)
  if not api.types[JSON] then return false end
  if sole(headers["content-encoding"]) == "gzip" then
    for _, value in pairs(headers["content-type"] or {}) do
      if string.find(string.lower(value), "html", 1, true) or string.find(string.lower(value), "xml", 1, true) then return false end
    end
    return true
  end
  local body = txn.f:res_body() or ""
  return (string.find(body, '^%s*{%s*["}]') or string.find(body, '^%s*%[%s*[{%["%]]')) ~= nil
end

local function is_valid(txn, api, status, headers)
  -- Status 101 is valid only if the client asked for a WebSocket.
  if status == SWITCHING_PROTOCOLS then return txn:get_var(Var.OFFERED) ~= nil end
  if not (api.statuses[tostring(status)] or is_held_back(txn, status)) then return false end
  local coding = sole(headers["content-encoding"], "identity")
  if (coding ~= "identity" and coding ~= "gzip") or sole(headers["transfer-encoding"], "chunked") ~= "chunked" then return false end
  -- A 206 (Partial Content) is valid only without a body, because an audit cannot verify a part of a result.
  if status == PARTIAL_CONTENT then return is_empty(txn, status, headers) end
  return has_type(api, status, media_type(headers)) or is_empty(txn, status, headers) or is_mislabelled_json(txn, api, headers)
end

local function mark_invalid(txn, status)
  txn:set_var(Var.INVALID, txn.f:srv_name() .. " " .. status)
  txn.http:res_set_status(BAD_GATEWAY)
end

-- Gives an invalid response the status 502, on which HAProxy retries. A 504 is left alone, or a heavy call would hit
-- one node after another.
core.register_action("nodegate_discard_invalid", { "tcp-res" }, function(txn, text)
  local status = txn.f:status()
  if status == BAD_GATEWAY then return end
  txn:unset_var(Var.INVALID)
  if status ~= GATEWAY_TIMEOUT and not is_valid(txn, api_of(text), status, txn.http:res_get_headers()) then mark_invalid(txn, status) end
end, 1)

local function passes(txn, api, status, name, values)
  if FRAMING[name] or (status == SWITCHING_PROTOCOLS and HANDSHAKE[name]) then return true end
  if string.find(name, "^x%-nodegate%-") then
    if not is_held_back(txn, status) then return false end
    local value = sole(values)
    return name == Header.DECLINED or (name == Header.RULE and string.find(value, "^[%l%d-]+$") and has_prefix(value, api.rules))
  end
  if not (api.headers[name] or has_prefix(name, api.prefixes)) then return false end
  return not VALUES[name] or string.find(sole(values), VALUES[name])
end

core.register_action("nodegate_screen", { "http-res" }, function(txn, text)
  local api, http, server, status = api_of(text), txn.http, txn.f:srv_name(), txn.f:status()
  if status == BAD_GATEWAY and string.match(txn:get_var(Var.INVALID) or "", "^%S+") == server then return act.DENY end
  local headers = http:res_get_headers()
  if not is_valid(txn, api, status, headers) then
    if txn:get_var(Var.IN_DOUBT) ~= server then return act.DENY end
    -- The invalid response arrived too late for a retry by HAProxy. Mark it as invalid. The Lua action
    -- `nodegate_finish`, which runs later, then has the relay fetch another node's response, or sends an error.
    mark_invalid(txn, status)
    status = BAD_GATEWAY
  end
  for name, values in pairs(headers) do
    if not passes(txn, api, status, name, values) then http:res_del_header(name) end
  end
  -- Drop any charset but UTF-8 from the content type, or a client could decode the body differently from an audit.
  local name = media_type(headers)
  if has_type(api, status, name) then
    local is_utf8 = string.find(sole(headers["content-type"]), "charset=utf-8", 1, true)
    http:res_set_header("content-type", is_utf8 and name .. "; charset=utf-8" or name)
  elseif is_mislabelled_json(txn, api, headers) then
    http:res_set_header("content-type", JSON)
  end
  http:res_set_header("x-content-type-options", "nosniff")
  -- Setting the status again replaces the node's reason phrase.
  http:res_set_status(status)
end, 1)
