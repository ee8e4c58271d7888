//! Scripts use large values of other shards, which stay where they are.

use anyhow::{Result, ensure};
use meridian_rt::random::mix;
use meridian_testkit::{Client, Value};

use super::pipeline;

/// Gives each shard a value of each type that is too large to be copied.
const FILL: &str = "for i = 1, 700 do local item = 'element:' .. i \
    redis.call('rpush', KEYS[1] .. 'list', item) redis.call('sadd', KEYS[1] .. 'set', item) \
    redis.call('zadd', KEYS[1] .. 'zset', i, item) redis.call('hset', KEYS[1] .. 'hash', item, i) end \
    return redis.call('setrange', KEYS[1] .. 'text', 9000, 'x')";
const TAGS: [&str; 4] = ["{a}", "{b}", "{c}", "{d}"];
/// `@` stands for a hash tag, `#` for a number, and `last` for the reply to the previous call.
const CALLS: [&str; 37] = [
    "'rpop', '@list'",
    "'lpush', '@list', last",
    "'lrange', '@list', -2, -1",
    "'rpoplpush', '@list', '@list'",
    "'lmove', '@list', '@short', 'left', 'RIGHT'",
    "'lmove', '@short', '@list', 'left', 'left'",
    "'lmove', '@list', '@set', 'left', 'left'",
    "'lmove', '@list', '@list', 'up', 'left'",
    "'smove', '@set', '@set', 'element:#'",
    "'smove', '@set', '@hash', 'element:#'",
    "'lmovem', '@list', '@list', 'left', 'left', 'count', #, 'bulk'",
    "'lmovem', '@short', '@list', 'right', 'left', 'exactly', #, 'obo'",
    "'lmovem', '@list', '@set', 'left', 'left'",
    "'spexpireat', '@set', 500000000000#, 'members', 1, 'element:#'",
    "'spexpiretime', '@set', 'members', 3, 'element:#', 'element:1', 'element:2'",
    "'smove', '@set', '@few', 'element:#'",
    "'smove', '@few', '@set', 'element:#'",
    "'zmove', '@zset', '@zset', 'max', 'count', #",
    "'zmove', '@zset', '@top', 'byscore', #0, '+inf', 'count', 2",
    "'zmove', '@zset', '@hash', 'min'",
    "'zmovemember', '@zset', '@zset', 'xx', 'members', 3, 'element:#0', 'none', 'element:#0'",
    "'zmovemember', '@top', '@zset', 'nx', 'members', 2, 'element:#', 'element:#0'",
    "'sdiffcard', 2, '@set', '@few'",
    "'srem', '@set', 'element:#'",
    "'sintercard', 2, '@set', '@set'",
    "'zincrby', '@zset', #, last",
    "'zpopmin', '@zset'",
    "'zrangestore', '@top', '@zset', 0, 2",
    "'hincrby', '@hash', 'element:#', 2",
    "'hset', '@hash', last, #",
    "'incr', '@hash'",
    "'append', '@text', last",
    "'getrange', '@text', -20, -1",
    "'incr', 'of:' .. last",
    "'exists', '@list', '@zset'",
    "'copy', '@list', '@copy', 'replace'",
    "'expire', '@zset', 90000",
];

/// Runs random scripts on two databases, and compares the replies and the keys.
pub(super) fn scripts_give_the_same_replies(clients: &mut [Client; 2]) -> Result<()> {
    let mut count = 0;
    let mut draw = |below: usize| {
        count += 1;
        mix(count) as usize % below
    };
    for client in clients.iter_mut() {
        TAGS.iter().try_for_each(|tag| client.call(&["EVAL", FILL, "1", tag]).map(drop))?;
    }
    for _ in 0..150 {
        let mut script =
            "local all, last = {}, 'first' local function note(reply) all[#all + 1] = reply or 'nil' \
            if type(reply) ~= 'table' then last = tostring(reply) end end "
                .to_owned();
        for _ in 0..=draw(5) {
            let mut call = CALLS[draw(CALLS.len())].replace('#', &(1 + draw(9)).to_string());
            while call.contains('@') {
                call = call.replacen('@', TAGS[draw(TAGS.len())], 1);
            }
            script += &format!("note(redis.pcall({call})) ");
        }
        script += "return all";
        let [wanted, found] =
            clients.each_mut().map(|client| client.pipeline(&[vec!["EVAL", &script, "1", "{a}"]]));
        let wanted = wanted?;
        let found = found?;
        ensure!(
            found == wanted && !matches!(found[0], Value::Error(_)),
            "{script}:\n{found:?}, not\n{wanted:?}"
        );
    }
    for tag in TAGS {
        let line = "BLMOVE @list {a}list LEFT RIGHT 1; LRANGE @list 0 -1; LRANGE @short 0 -1; SORT @set ALPHA; \
            ZRANGE @zset 0 -1 WITHSCORES; HLEN @hash; HMGET @hash element:1 element:2 first; GET @text; LLEN @copy; DBSIZE";
        let [wanted, found] = clients.each_mut().map(|client| pipeline(client, &line.replace('@', tag)));
        ensure!(found? == wanted?, "the keys of {tag} differ");
    }
    Ok(())
}
