-- Keeps and checks the digests of keys: see digests.rs. This text precedes the scripts that use it.
--
-- ARGV[1] is the runner's time in Unix milliseconds, for a server that does not tell its own.

-- The size of a key is its number of elements, or for a string its kilobytes. A larger key is not read, so its digest shows
-- only its length.
local SIZE_MAX = 10000
-- A script that has spent its budget still reads keys up to this size.
local SMALL_SIZE = 128
-- Without PEXPIRETIME, an expiry time is known only as well as the clock.
local TOLERANCE_MS = 1000
-- The command for the length of each kind of key, and that for its value with the arguments after the key.
local READS = {
  string = { 'STRLEN', 'GET' },
  list = { 'LLEN', 'LRANGE', 0, -1 },
  set = { 'SCARD', 'SMEMBERS' },
  hash = { 'HLEN', 'HGETALL' },
  zset = { 'ZCARD', 'ZRANGE', 0, -1, 'WITHSCORES' },
  stream = { 'XLEN', 'XRANGE', '-', '+' },
}

local function is_error(reply) return type(reply) == 'table' and reply.err ~= nil end

local function now_ms()
  local time = redis.pcall('TIME')
  return is_error(time) and tonumber(ARGV[1]) or tonumber(time[1]) * 1000 + math.floor(tonumber(time[2]) / 1000)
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
  -- Further rounds mix the last bytes, whose changes would otherwise cancel out in a sum of hashes.
  for at = 1, #text + 4 do
    low = (low * (low + 263) + (string.byte(text, at) or 256) + 1) % 16777213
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
  return string.format('%.0f', sum)
end

-- The hash of the times at which fields or members expire, and the first of them, or 0. Each has `width` entries.
local function field_expiries(key, entries, width, command, keyword)
  local expiring, first = {}, 0
  for from = 1, #entries, 2000 do
    local fields = {}
    for at = from, math.min(from + 1999, #entries), width do fields[#fields + 1] = entries[at] end
    for at, time in ipairs(redis.pcall(command, key, keyword, #fields, unpack(fields))) do
      if time > 0 then
        expiring[#expiring + 1] = { fields[at], string.format('%.0f', time) }
        if first == 0 or time < first then first = time end
      end
    end
  end
  return hash_unordered(expiring, 1), first
end

local function value_named(name, entries)
  for at = 1, #entries, 2 do
    if entries[at] == name then return entries[at + 1] end
  end
  return ''
end

-- The last id of a stream, and the hash of its groups with their pending entries.
local function stream_state(key)
  local groups = {}
  for at, group in ipairs(redis.pcall('XINFO', 'GROUPS', key)) do
    groups[at] = { group }
    for _, entry in ipairs(redis.pcall('XPENDING', key, value_named('name', group), '-', '+', SIZE_MAX)) do
      -- The third is the idle time.
      table.insert(groups[at], { entry[1], entry[2], entry[4] })
    end
  end
  return { value_named('last-generated-id', redis.pcall('XINFO', 'STREAM', key)), hash_unordered(groups, 1) }
end

-- The expiry time of a key that exists, or 0.
local function expiry(key)
  local left = redis.call('PTTL', key)
  if left < 0 then return 0 end
  local time = redis.pcall('PEXPIRETIME', key)
  return is_error(time) and now_ms() + left or time
end

-- The command that reads a key, its kind, and its length and size. Nil if it is missing.
local function measure(key)
  local kind = redis.call('TYPE', key)
  kind = type(kind) == 'table' and kind.ok or kind
  if kind == 'none' then return nil end
  local read = READS[kind] or { false, string.find(string.lower(kind), 'json') and 'JSON.GET' or 'DUMP' }
  local length = read[1] and redis.call(read[1], key) or 0
  return read, kind, length, kind == 'string' and length / 1000 or length
end

-- The hash of a key's value, its expiry time, the first of its fields, and whether the value was read. Nil if it is missing.
local function digest(key)
  local read, kind, length, size = measure(key)
  if not read then return nil end
  local value = size <= SIZE_MAX and redis.pcall(read[2], key, unpack(read, 3))
  if not value or is_error(value) then return hash({ kind, length }), expiry(key), 0, false end
  local more, field_expiry = '', 0
  if kind == 'set' then
    more, field_expiry = field_expiries(key, value, 1, 'SPEXPIRETIME', 'MEMBERS')
    value = hash_unordered(value, 1)
  elseif kind == 'hash' then
    more, field_expiry = field_expiries(key, value, 2, 'HPEXPIRETIME', 'FIELDS')
    value = hash_unordered(value, 2)
  elseif kind == 'stream' then
    more = stream_state(key)
  elseif kind == 'string' and string.sub(value, 1, 4) == 'HYLL' and string.sub(value, 6, 8) == string.char(0, 0, 0) then
    -- PFCOUNT caches its result in these bytes.
    value = string.sub(value, 1, 8) .. string.sub(value, 17)
  end
  return hash({ kind, more, value }), expiry(key), field_expiry, true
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

