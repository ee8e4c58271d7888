-- Keeps and checks the digests of keys: see digests.rs. This text precedes the scripts that use it.
--
-- ARGV[1] is the runner's time in Unix milliseconds, for a server that does not tell its own.

-- A collection with more elements is not read, so its digest shows only its length.
local ELEMENTS_MAX = 100000
-- Without PEXPIRETIME, an expiry time is known only as well as the clock.
local TOLERANCE_MS = 1000
-- The command for the length of each kind of collection, and that for its elements with the arguments after the key.
local READS = {
  list = { 'LLEN', 'LRANGE', 0, -1 },
  set = { 'SCARD', 'SMEMBERS' },
  hash = { 'HLEN', 'HGETALL' },
  zset = { 'ZCARD', 'ZRANGE', 0, -1, 'WITHSCORES' },
  stream = { 'XLEN', 'XRANGE', '-', '+' },
}

local function is_error(reply) return type(reply) == 'table' and reply.err ~= nil end

local time_ms
local function now_ms()
  if not time_ms then
    local time = redis.pcall('TIME')
    time_ms = is_error(time) and tonumber(ARGV[1]) or tonumber(time[1]) * 1000 + math.floor(tonumber(time[2]) / 1000)
  end
  return time_ms
end

local function flat(value)
  if type(value) ~= 'table' then return tostring(value) end
  local parts = {}
  for at, part in ipairs(value) do
    local text = flat(part)
    parts[at] = #text .. ':' .. text
  end
  return table.concat(parts)
end

-- A number of 48 bits. The Lua of a service may lack SHA-1.
local function hash(value)
  local text = flat(value)
  if redis.sha1hex then return tonumber(string.sub(redis.sha1hex(text), 1, 12), 16) end
  local high, low = 1, 1
  for at = 1, #text do
    low = (low * (low + 263) + string.byte(text, at) + 1) % 16777213
    high = (high * 65599 + low) % 16777199
  end
  return high * 16777216 + low
end

-- Hashes elements, or pairs if `width` is 2, whatever their order.
local function hash_unordered(elements, width)
  local sum = 0
  for at = 1, #elements, width do
    sum = (sum + hash({ unpack(elements, at, at + width - 1) })) % 2 ^ 48
  end
  return sum
end

-- The number of fields that expire, and the first time at which one does, or 0.
local function field_expiries(key, entries)
  local count, first = 0, 0
  for from = 1, #entries, 2000 do
    local fields = {}
    for at = from, math.min(from + 1999, #entries), 2 do fields[#fields + 1] = entries[at] end
    for _, time in ipairs(redis.pcall('HPEXPIRETIME', key, 'FIELDS', #fields, unpack(fields))) do
      if time > 0 then count, first = count + 1, (first == 0 or time < first) and time or first end
    end
  end
  return count, first
end

-- The expiry time of a key that exists, or 0.
local function expiry(key)
  local left = redis.call('PTTL', key)
  if left < 0 then return 0 end
  local time = redis.pcall('PEXPIRETIME', key)
  return is_error(time) and now_ms() + left or time
end

-- The hash of a key's value, its expiry time, the first of its fields, and whether the value was read. Nil if it is missing.
local function digest(key)
  local kind = redis.call('TYPE', key)
  kind = type(kind) == 'table' and kind.ok or kind
  if kind == 'none' then return nil end
  local read = READS[kind] or { false, kind == 'string' and 'GET' or string.find(string.lower(kind), 'json') and 'JSON.GET' or 'DUMP' }
  local length = read[1] and redis.call(read[1], key) or 0
  local value = length <= ELEMENTS_MAX and redis.pcall(read[2], key, unpack(read, 3))
  if not value or is_error(value) then return hash({ kind, length }), expiry(key), 0, false end
  local expiring, field_expiry = 0, 0
  if kind == 'set' then
    value = string.format('%.0f', hash_unordered(value, 1))
  elseif kind == 'hash' then
    expiring, field_expiry = field_expiries(key, value)
    value = string.format('%.0f', hash_unordered(value, 2))
  elseif kind == 'stream' then
    value = { value, string.format('%.0f', hash_unordered(redis.pcall('XINFO', 'GROUPS', key), 1)) }
  elseif kind == 'string' and string.sub(value, 1, 4) == 'HYLL' then
    -- PFCOUNT caches its result in these bytes.
    value = string.sub(value, 1, 8) .. string.sub(value, 17)
  end
  return hash({ kind, expiring, value }), expiry(key), field_expiry, true
end

local function field_of(key) return string.format('%.0f', hash(key)) end

-- Stores the digest of a key in the hash `digests`.
local function store_digest(key, digests)
  local sum, key_expiry, field_expiry = digest(key)
  if not sum then return redis.call('HDEL', digests, field_of(key)) end
  return redis.call('HSET', digests, field_of(key), string.format('%.0f %.0f %.0f', sum, key_expiry, field_expiry))
end

-- Compares a key with its stored digest: 'same', 'changed', or 'unknown' if it cannot be read or a field has expired.
local function check_digest(key, digests)
  local sum, key_expiry, field_expiry, is_read = digest(key)
  local stored = redis.call('HGET', digests, field_of(key))
  if not stored then return sum and 'changed' or 'same' end
  local old = {}
  for number in string.gmatch(stored, '%d+') do old[#old + 1] = tonumber(number) end
  local function is_due(time) return time > 0 and time <= now_ms() + TOLERANCE_MS end
  if not sum and is_due(old[2]) then return 'same' end
  if sum == old[1] and math.max(math.abs(key_expiry - old[2]), math.abs(field_expiry - old[3])) <= TOLERANCE_MS then
    return is_read and 'same' or 'unknown'
  end
  if is_due(old[3]) then return sum and 'unknown' or 'same' end
  return 'changed'
end

