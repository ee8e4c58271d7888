-- Applies the commands whose offsets are above the one in KEYS[1], and stores the last one there.
--
-- ARGV: the spool's id and the least offset that KEYS[1] must have; then for each command its offset, numbered database,
-- the place of a key that must exist (0: none), the number of its words, and the words. Consecutive commands may share an
-- offset. The set KEYS[2] of each numbered database gets the keys that have lost data to this server's own expiry.
local marker, stale, id = KEYS[1], KEYS[2], ARGV[1]
local owner, done = string.match(redis.call('GET', marker) or '', '^(%x+) (%d+)$')
if owner ~= id then done = '0' end
local applied = tonumber(done)
if applied < tonumber(ARGV[2]) then
  return redis.error_reply('BEHIND it has lost writes that it had confirmed')
end
-- If the marker cannot be written, the script must fail before any command.
redis.call('SET', marker, id .. ' ' .. done)

local selected, at = '0', 3
local function use(number)
  if number ~= selected then
    redis.call('SELECT', number)
    selected = number
  end
end

local function apply(first, last, key)
  local name = ARGV[first]
  if key and redis.call('EXISTS', key) == 0 then
    redis.call('SADD', stale, key)
    if name == 'RENAME' then
      redis.call('DEL', ARGV[last])
      redis.call('SADD', stale, ARGV[last])
    end
    return
  end
  if name == 'SWAPDB' then
    use('0')
    redis.call('DEL', marker)
  end
  local reply = redis.call(unpack(ARGV, first, last))
  if name == 'RENAME' and redis.call('SISMEMBER', stale, ARGV[first + 1]) == 1 then
    redis.call('SADD', stale, ARGV[last])
  elseif name == 'HPEXPIREAT' or name == 'HPERSIST' then
    for _, code in ipairs(reply) do
      if code == -2 then redis.call('SADD', stale, ARGV[first + 1]) end
    end
  end
end

local ok, failure = pcall(function()
  while at <= #ARGV do
    local offset, place, first = ARGV[at], tonumber(ARGV[at + 2]), at + 4
    local following = first + tonumber(ARGV[at + 3])
    if tonumber(offset) > applied then
      use(ARGV[at + 1])
      apply(first, following - 1, place > 0 and ARGV[first + place])
      if ARGV[following] ~= offset then done = offset end
    end
    at = following
  end
end)
use('0')
redis.call('SET', marker, id .. ' ' .. done)
if ok then return 0 end
local reason = type(failure) == 'table' and failure.err or tostring(failure)
return { ARGV[at + 4], string.sub(ARGV[at + 5] or '', 1, 200), reason }
