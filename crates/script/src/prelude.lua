-- Turns a bare Lua state into the one that scripts see. Runs once per state; what a run can change is made anew for it, so
-- that every run finds a state that is as good as new. Nothing else is reachable from scripts but what is in the table of
-- globals.
--
-- Two things differ from stock Lua on purpose: whatever would tell addresses or clocks does not (each replica would
-- see others), and tables are walked in the order of their keys: numbers, then strings, then booleans.
local native = ...
local G = _G
local error, type, next, select, setmetatable, getmetatable = error, type, next, select, setmetatable, getmetatable
local rawget, rawset, rawequal, tostring, unpack, setfenv = rawget, rawset, rawequal, tostring, unpack, setfenv
local pcall, xpcall, loadstring, ipairs, tonumber = pcall, xpcall, loadstring, ipairs, tonumber
local sort, concat, byte, format = table.sort, table.concat, string.byte, string.format
local resume, create, yield, status, running = coroutine.resume, coroutine.create, coroutine.yield,
  coroutine.status, coroutine.running

local READONLY = 'Attempt to modify a readonly table'

-- From what scripts hold to what it stands for. Never walked: its order would be that of addresses.
local real = {}
local sealed = {}

-- What scripts may hold of a table, and how that reaches it.
local function freeze(source)
  local meta = { __index = source, __newindex = native.readonly, __metatable = sealed }
  local proxy = setmetatable({}, meta)
  real[proxy] = source
  return proxy, meta
end

setmetatable(sealed, { __index = {}, __newindex = native.readonly, __metatable = sealed })
real[sealed] = {}

local function bad(position, name, wanted, value, given)
  native.bad(format("bad argument #%d to '%s' (%s expected, got %s)", position, name, wanted,
    given and type(value) or 'no value'))
end

-- The keys of a table in their order.
local function keys_of(source)
  local numbers, count, ascending, last = {}, 0, true, nil
  local strings, more, no, yes = {}, 0, false, false
  for key in next, source do
    local kind = type(key)
    if kind == 'number' then
      if last and key < last then ascending = false end
      last = key
      count = count + 1
      numbers[count] = key
    elseif kind == 'string' then
      more = more + 1
      strings[more] = key
    elseif kind == 'boolean' then
      if key then yes = true else no = true end
    else
      native.bad('a table with a ' .. kind .. ' as key has no order that is the same on all replicas')
    end
  end
  if not ascending then sort(numbers) end
  sort(strings)
  for index = 1, more do numbers[count + index] = strings[index] end
  count = count + more
  if no then count = count + 1 numbers[count] = false end
  if yes then numbers[count + 1] = true end
  return numbers
end

local function pairs(...)
  local t = ...
  if type(t) ~= 'table' then bad(1, 'pairs', 'table', t, select('#', ...) > 0) end
  local source = real[t] or t
  local keys, at = keys_of(source), 0
  return function()
    while true do
      at = at + 1
      local key = keys[at]
      if key == nil then return nil end
      local value = rawget(source, key)
      if value ~= nil then return key, value end
    end
  end, t, nil
end

local walked, walk, walk_at = nil, nil, 0

local function ordered_next(...)
  local t, key = ...
  if type(t) ~= 'table' then bad(1, 'next', 'table', t, select('#', ...) > 0) end
  local source = real[t] or t
  if key == nil then
    if next(source) == nil then return nil end
    walked, walk, walk_at = source, keys_of(source), 0
  elseif walked ~= source or not rawequal(walk[walk_at], key) then
    walked, walk, walk_at = source, keys_of(source), 0
    repeat
      walk_at = walk_at + 1
      if walk[walk_at] == nil then native.bad("invalid key to 'next'") end
    until rawequal(walk[walk_at], key)
  end
  while true do
    walk_at = walk_at + 1
    local found = walk[walk_at]
    if found == nil then
      walked, walk = nil, nil
      return nil
    end
    local value = rawget(source, found)
    if value ~= nil then return found, value end
  end
end

-- What failed inside a protected call. Out of its budget a script ends, whatever it protects.
local function caught(ok, problem, ...)
  if ok then return ok, problem, ... end
  if native.over() then error(problem, 0) end
  return ok, native.plain(problem)
end

-- An error of a command is a table, of which pcall shows the text.
local function plain_error(ok, problem, ...)
  if not ok and type(problem) == 'table' and type(rawget(problem, 'err')) == 'string' then
    return ok, rawget(problem, 'err')
  end
  return ok, problem, ...
end

-- Names that were told in a run, by value, and how many. A script's run is known by its arguments.
local names, named, named_in
local env, main
local of_scripts
local function name_of(value, kind)
  if not names or named_in ~= of_scripts.ARGV then names, named, named_in = {}, 0, of_scripts.ARGV end
  local name = names[value]
  if not name then
    named = named + 1
    name = format('%s: 0x%08x', kind, named)
    names[value] = name
  end
  return name
end

local own = {}

function own.tostring(...)
  local value = ...
  local kind = type(value)
  if kind == 'nil' and select('#', ...) == 0 then native.bad("bad argument #1 to 'tostring' (value expected)") end
  if kind == 'table' or kind == 'function' or kind == 'thread' or kind == 'userdata' then
    local meta = getmetatable(value)
    if real[value] or type(meta) ~= 'table' or rawget(meta, '__tostring') == nil then
      return name_of(value, kind)
    end
  end
  return tostring(value)
end

function own.pcall(...)
  if select('#', ...) == 0 then native.bad("bad argument #1 to 'pcall' (value expected)") end
  return plain_error(caught(pcall(...)))
end

function own.xpcall(f, handler)
  return caught(xpcall(f, function(problem)
    if native.over() then return problem end
    return handler(native.plain(problem))
  end))
end

function own.rawget(t, key)
  return rawget(real[t] or t, key)
end

function own.rawset(t, key, value)
  if real[t] then error(READONLY, 0) end
  return rawset(t, key, value)
end

function own.setmetatable(t, meta)
  if real[t] then error(READONLY, 0) end
  if type(t) ~= 'table' then bad(1, 'setmetatable', 'table', t, true) end
  if meta ~= nil and type(meta) ~= 'table' then native.bad("bad argument #2 to 'setmetatable' (nil or table expected)") end
  return setmetatable(t, meta)
end

-- Memory differs from build to build: a script cannot see it.
function own.collectgarbage(what)
  if what == 'count' then return 64 end
  return 0
end

function own.gcinfo() return 64 end

function own.loadstring(text, name)
  if type(text) == 'number' then text = tostring(text) end
  if type(text) ~= 'string' then bad(1, 'loadstring', 'string', text, true) end
  if byte(text) == 27 then return nil, 'attempt to load a binary chunk' end
  local chunk, problem = loadstring(text, name or text)
  if not chunk then return nil, problem end
  return setfenv(chunk, env)
end

function own.load(reader, name)
  if type(reader) ~= 'function' then bad(1, 'load', 'function', reader, true) end
  local pieces, count = {}, 0
  while true do
    local piece = reader()
    if piece == nil or piece == '' then break end
    if type(piece) ~= 'string' then return nil, 'reader function must return a string' end
    count = count + 1
    pieces[count] = piece
  end
  return own.loadstring(concat(pieces), name or '=(load)')
end

local coroutines = freeze {
  create = create, yield = yield, status = status, wrap = coroutine.wrap,
  running = function()
    local current = running()
    if current == main then return nil end
    return current
  end,
  resume = function(...) return caught(resume(...)) end,
}

local strings = string
strings.dump = nil
strings.rep, strings.find, strings.match, strings.gmatch = native.search(strings)
-- Not behind a function of the host, which would not hand on every error of the replacing function.
local gsub = strings.gsub
function strings.gsub(...)
  native.weigh_gsub(...)
  return gsub(...)
end
strings = freeze(strings)
getmetatable('').__metatable = freeze { __index = strings }

local tables = table
tables.foreach = function(t, f)
  for key, value in pairs(t) do
    local answer = f(key, value)
    if answer ~= nil then return answer end
  end
end
tables = freeze(tables)

local maths = math
for name, f in next, native.math do maths[name] = f end
maths = freeze(maths)

local os = freeze { clock = native.clock }
local bit, struct, cmsgpack, cjson = freeze(native.bit), freeze(native.struct), freeze(native.cmsgpack),
  freeze(native.cjson)

local missing = { __index = native.missing }
local redis = freeze(native.redis)

-- All that scripts have as globals. What differs from run to run has its place, so that the table need not grow.
local function all()
  return setmetatable({
    _VERSION = G._VERSION, assert = G.assert, collectgarbage = own.collectgarbage, error = error, gcinfo = own.gcinfo,
    getmetatable = getmetatable, ipairs = ipairs, load = own.load, loadstring = own.loadstring, next = ordered_next,
    pairs = pairs, pcall = own.pcall, rawequal = rawequal, rawget = own.rawget, rawset = own.rawset, select = select,
    setmetatable = own.setmetatable, tonumber = tonumber, tostring = own.tostring, type = type, unpack = unpack,
    xpcall = own.xpcall,
    bit = bit, cjson = cjson, cmsgpack = cmsgpack, coroutine = coroutines, math = maths, os = os, string = strings,
    struct = struct, table = tables,
    _G = false, redis = redis, KEYS = false, ARGV = false,
  }, missing)
end

-- Scripts can change nothing of their globals, so these serve all of them.
of_scripts = all()
local script_env = freeze(of_scripts)
env = script_env
of_scripts._G = script_env

-- Libraries have less until their functions are registered: what `redis` has here, and nothing else.
local registering = { register_function = native.register_function }
for name, value in next, native.redis do
  if type(value) ~= 'function' or name == 'log' then registering[name] = value end
end
local of_libraries = setmetatable({ redis = freeze(setmetatable(registering, missing)) }, missing)
local library_env, library_meta = freeze(of_libraries)
local of_functions = all()
if native.has_server then
  for _, globals in next, { of_scripts, of_libraries, of_functions } do globals.server = globals.redis end
end
of_functions._G, of_functions.KEYS, of_functions.ARGV = library_env, nil, nil

-- The coroutine of the next runs. Its stack goes with it: that of the state would keep a size that a run has given it.
local function idle() end
local function stage()
  main = create(idle)
  return main, native.describe, of_scripts
end

-- Chooses what the environment of libraries stands for, until `leave`.
local function enter(with_commands)
  local globals = with_commands and of_functions or of_libraries
  env, names = library_env, nil
  library_meta.__index, real[library_env] = globals, globals
end

local function leave() env, names = script_env, nil end

-- Lets go of what belongs to the run. The buffer in which Lua joins strings grows to the length that is needed and halves
-- with every collection: only from a power of two it comes back to the size it had.
local half = ('x'):rep(64)
local function rest()
  names, named_in, main, walked, walk = nil, nil, nil, nil, nil
  of_scripts.KEYS, of_scripts.ARGV = false, false
  return #(half .. half)
end

-- Nobody reaches Lua's own globals any more, and the less there is, the less every collection looks at.
for name in next, G do G[name] = nil end

-- What grows in the first runs and stays is as large now as they would make it.
local strings_held = {}
for number = 1, 1000 do strings_held[number] = 'string ' .. number end
for _, f in next, { native.bad, function() return nil < 1 end } do
  resume(create(function() xpcall(f, native.describe, 'an error') end))
end

return script_env, stage, library_env, enter, leave, rest
