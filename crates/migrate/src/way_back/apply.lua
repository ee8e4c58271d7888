-- Applies the commands whose offsets are above the one in KEYS[1], and stores the last one there.
--
-- ARGV: the time, the spool's id, the least offset that KEYS[1] should have, and the guard; then for each command its
-- offset, numbered database, the place of its key (0: none), whether the key must exist, the number of its words, and the
-- words. Consecutive commands may share an offset. A command with an empty name only marks its key.
--
-- The set KEYS[2] of each numbered database gets the stale keys: those whose command fails, or has lost its data to this
-- server's own expiry. A command without a key that fails ends the script.
--
-- The further KEYS are those of the commands. With the guard 'digests', the hash with the digest of each follows them all.
--
-- The reply: whether KEYS[1] was behind, the offset of the command that has ended the script, the name and the error of the
-- last command that has failed, the database and the name of the last key that another client has changed, whether a key
-- could not be checked, and whether the stale keys may have changed.
local marker, stale, id, guard = KEYS[1], KEYS[2], ARGV[2], ARGV[4]

-- Takes the reply to a write. Each that has succeeded is followed by one SUBSTR: see strays.rs.
local function tally(reply)
  if guard == 'counts' and not is_error(reply) then redis.pcall('SUBSTR', marker, 0, 0) end
  return reply
end

local owner, done = string.match(redis.call('GET', marker) or '', '^(%x+) (%d+)$')
if owner ~= id then done = '0' end
local applied = tonumber(done)
-- The marker was evicted, or lost in a failover, so these commands may have been applied before.
local is_behind = applied < tonumber(ARGV[3])
-- If the marker cannot be written, the script must fail before any command.
tally(redis.call('SET', marker, id .. ' ' .. done))

-- The sets may be lost with the marker, and so may the reply to an earlier try of this call.
local needs_count = is_behind or tonumber(ARGV[5] or 0) <= applied

-- Takes the reply to the SADD that marks a key.
local function note_mark(added)
  needs_count = needs_count or added == 1
end

local selected = '0'
local function use(number)
  if number ~= selected then
    redis.call('SELECT', number)
    selected = number
  end
end

local digests_of, verdicts, changed, has_unchecked = {}, {}, {}, false
if guard == 'digests' then
  local count = (#KEYS - 2) / 2
  for at = 3, count + 2 do digests_of[KEYS[at]] = KEYS[at + count] end
end

-- The sizes of the keys that this call may still read. Without a limit, the lag would never get short enough for a rollback.
local budget = 50000

local function verdict_of(key)
  local size = select(4, measure(key)) or 0
  if size <= SIZE_MAX and size > math.max(budget, SMALL_SIZE) then return 'unknown' end
  if size <= SIZE_MAX then budget = budget - size end
  return check_digest(key, digests_of[key])
end

-- Whether a command may change these keys. If not, those that no other client has changed become stale.
local function may_write(keys)
  verdicts[selected] = verdicts[selected] or {}
  local known, are_same = verdicts[selected], true
  for _, key in ipairs(keys) do
    known[key] = known[key] or verdict_of(key)
    are_same = are_same and known[key] == 'same'
  end
  for _, key in ipairs(are_same and {} or keys) do
    if known[key] == 'changed' then changed = { selected, key } else note_mark(redis.call('SADD', stale, key)) end
    has_unchecked = has_unchecked or known[key] == 'unknown'
  end
  return are_same
end

-- A key whose digest cannot be stored counts as changed from now on.
local function store_digests()
  for number, known in pairs(verdicts) do
    use(number)
    for key, verdict in pairs(known) do
      if verdict == 'same' then pcall(store_digest, key, digests_of[key]) end
    end
  end
  verdicts = {}
end

-- Returns whether the key is stale.
local function apply(number, first, last, key, must_exist)
  local name = ARGV[first]
  use(number)
  if name == '' then return true end
  if guard == 'digests' then
    if name == 'FLUSHDB' or name == 'FLUSHALL' then error('each key must be checked') end
    if key and not may_write({ key, name == 'RENAME' and ARGV[last] or nil }) then return false end
  end
  if must_exist and redis.call('EXISTS', key) == 0 then
    if name == 'RENAME' then tally(redis.call('DEL', ARGV[last])) end
    return true
  end
  if name == 'SWAPDB' then
    store_digests()
    use('0')
    tally(redis.call('DEL', marker))
  end
  local reply = tally(redis.call(unpack(ARGV, first, last)))
  if name == 'RENAME' then return redis.call('SISMEMBER', stale, key) == 1 end
  if name == 'HPEXPIREAT' or name == 'HPERSIST' or name == 'SPEXPIREAT' or name == 'SPERSIST' then
    for _, code in ipairs(reply) do
      if code == -2 then return true end
    end
  end
  return false
end

local at, ended, failed, reason = 5, '', '', ''
while at <= #ARGV do
  local offset, number, place, first = ARGV[at], ARGV[at + 1], tonumber(ARGV[at + 2]), at + 5
  local following = first + tonumber(ARGV[at + 4])
  if tonumber(offset) > applied then
    local key = place > 0 and ARGV[first + place]
    local ok, result = pcall(apply, number, first, following - 1, key, ARGV[at + 3] == '1')
    -- A command without a key may be a flush.
    needs_count = needs_count or not key
    if not ok then
      failed, reason = ARGV[first], type(result) == 'table' and result.err or tostring(result)
      if not key then
        ended = offset
        break
      end
    end
    if key and selected == number and (result or is_behind) then
      note_mark(tally(redis.pcall('SADD', stale, key)))
      if ARGV[first] == 'RENAME' then note_mark(tally(redis.pcall('SADD', stale, ARGV[following - 1]))) end
    end
    if ARGV[following] ~= offset then done = offset end
  end
  at = following
end
store_digests()
use('0')
tally(redis.call('SET', marker, id .. ' ' .. done))
return { is_behind and 1 or 0, ended, failed, reason, changed, has_unchecked and 1 or 0, needs_count and 1 or 0 }
