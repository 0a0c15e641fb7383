-- Verifies `htpasswd`'s default hashes ($apr1$, 1000 rounds of MD5), which crypt(3) does not support.
-- USERS, prepended to this file, maps SCHEME/USER to the hash.

local DIGITS = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
local ORDER = { { 1, 7, 13 }, { 2, 8, 14 }, { 3, 9, 15 }, { 4, 10, 16 }, { 5, 11, 6 } }
local MAX_CACHED = 1000

local function encoded(value, length)
  local text = ""
  for _ = 1, length do
    text = text .. DIGITS:sub(value % 64 + 1, value % 64 + 1)
    value = value // 64
  end
  return text
end

local function hashed(password, salt, md5)
  local inner = md5(password .. salt .. password)
  local text = password .. "$apr1$" .. salt .. inner:rep(#password // 16) .. inner:sub(1, #password % 16)
  local length = #password
  while length > 0 do
    text = text .. (length % 2 == 1 and "\0" or password:sub(1, 1))
    length = length // 2
  end
  local sum = md5(text)
  for round = 0, 999 do
    local odd = round % 2 == 1
    sum = md5((odd and password or sum) .. (round % 3 > 0 and salt or "")
      .. (round % 7 > 0 and password or "") .. (odd and sum or password))
  end
  text = ""
  for _, indexes in ipairs(ORDER) do
    local value = sum:byte(indexes[1]) * 65536 + sum:byte(indexes[2]) * 256 + sum:byte(indexes[3])
    text = text .. encoded(value, 4)
  end
  return "$apr1$" .. salt .. "$" .. text .. encoded(sum:byte(12), 2)
end

-- Successful checks are cached, because one takes milliseconds. The cache holds digests, never passwords.
local known, count = {}, 0

core.register_fetches("nodegate_apr1", function(txn, scheme)
  local user, password = txn.f:http_auth_user(), txn.f:http_auth_pass()
  local wanted = user and password and USERS[scheme .. "/" .. user]
  if not wanted then return false end
  local mark = txn.c:sha2(wanted .. password, 256)
  if known[mark] then return true end
  local function md5(text) return txn.c:digest(text, "md5") end
  if hashed(password, wanted:match("^%$apr1%$([^$]*)%$"), md5) ~= wanted then return false end
  if count >= MAX_CACHED then known, count = {}, 0 end
  known[mark], count = true, count + 1
  return true
end)
