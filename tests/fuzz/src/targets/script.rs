//! Any text as a script or a library, and any bytes as what a script hands to the libraries: the first byte says which.

use crate::{samples::texts, shard::Shard};

/// Every function that takes bytes, with all arguments as texts, and as numbers where they are numbers.
const LIBRARIES: &[u8] = br#"
local given = {}
for index, text in ipairs(ARGV) do given[index] = tonumber(text) or text end
local made = {}
for _, library in ipairs { cjson, cmsgpack, struct, bit } do
  for _, call in pairs(library) do
    if type(call) == 'function' then
      for _, args in ipairs { ARGV, given } do
        local ok, result = pcall(call, unpack(args))
        if ok then made[#made + 1] = result end
      end
    end
  end
end
for _, value in ipairs(made) do
  pcall(cjson.encode, value)
  local ok, packed = pcall(cmsgpack.pack, value)
  if ok then cmsgpack.unpack(packed) end
end
return made
"#;

/// The same, and whatever of `string` reads formats and patterns.
const STRINGS: &[u8] = br#"
local a, b, c = ARGV[1], ARGV[2], ARGV[3]
for _, name in ipairs { 'format', 'find', 'match', 'gsub', 'byte', 'sub' } do
  pcall(string[name], a, b, c)
  pcall(string[name], a, tonumber(b), tonumber(c))
end
pcall(loadstring, a)
return { redis.sha1hex(a), redis.pcall(a, b or '', c or ''), redis.status_reply(a), redis.error_reply(b or '') }
"#;

pub(crate) fn run(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    let mut shard = Shard::default();
    // What a fuzzer writes loops often enough.
    shard.set("script-max-instructions", "100000");
    shard.set("script-max-memory", "16mb");
    let args: Vec<&[u8]> = rest.splitn(3, |byte| *byte == b'\n').collect();
    let _reply = match kind % 5 {
        0 => eval(&mut shard, rest, &[]),
        1 => eval(&mut shard, STRINGS, &args),
        2 => eval(&mut shard, LIBRARIES, &args),
        3 => shard.call(&[b"FUNCTION", b"LOAD", &[b"#!lua name=l\n", rest].concat()]),
        // Version 10, and no checksum.
        _ => shard.call(&[b"FUNCTION", b"RESTORE", &[rest, &[10, 0, 0, 0, 0, 0, 0, 0, 0, 0]].concat()]),
    };
}

/// As the proxy sends it: with the slots that the shard has.
fn eval(shard: &mut Shard, script: &[u8], args: &[&[u8]]) -> Vec<u8> {
    let call: [&[u8]; 5] = [b"EVAL", b"0-16383", script, b"1", b"key"];
    shard.call(&[&call, args].concat())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    texts(&[
        "\0return redis.call('SET', KEYS[1], cjson.encode({ 1, 2.5, { a = true } }))",
        "\x01%5s(%d+)\n12\n3",
        "\x02>I2s\n7\n{\"a\":[1,null]}",
        "\x03redis.register_function('f', function(keys, args) return args end)",
    ])
}
