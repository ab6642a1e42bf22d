"""redis-py: Lua scripts with their libraries, and functions."""

import redis
from app import URL, same


def main():
    r = redis.Redis.from_url(URL, decode_responses=True)
    multiply = r.register_script("""
local value = redis.call('GET', KEYS[1])
value = tonumber(value)
return value * ARGV[1]""")
    r.set("foo", 2)
    same(multiply(keys=["foo"], args=[5]), 10, "register_script")
    r.script_flush()
    same(multiply(keys=["foo"], args=[6]), 12, "script after SCRIPT FLUSH")
    same(r.script_exists(multiply.sha, "0" * 40), [True, False], "SCRIPT EXISTS")
    pipe = r.pipeline()
    pipe.set("foo", 5)
    multiply(keys=["foo"], args=[5], client=pipe)
    same(pipe.execute(), [True, 25], "script in a pipeline")
    same(
        r.eval("return {1, 'two', {3, 'four'}, false, redis.status_reply('FINE')}", 0),
        [1, "two", [3, "four"], None, "FINE"],
        "reply conversion",
    )
    try:
        r.eval("return redis.call('INCR', KEYS[1])", 1, "text") if r.set("text", "abc") else None
        raise SystemExit("INCR of text did not fail")
    except redis.ResponseError as e:
        assert "not an integer" in str(e), e
    same(r.eval("local r = redis.pcall('INCR', KEYS[1]); return r.err ~= nil and 1 or 0", 1, "text"), 1, "pcall")
    same(r.eval("return cjson.encode({a=1, b={1,2}})", 0) in ('{"a":1,"b":[1,2]}', '{"b":[1,2],"a":1}'), True, "cjson")
    same(r.eval("return cmsgpack.unpack(cmsgpack.pack({7, 'x'}))", 0), [7, "x"], "cmsgpack")
    same(r.eval("return struct.unpack('>I2', struct.pack('>I2', 513))", 0), 513, "struct")
    same(r.eval("return bit.band(12, 10)", 0), 8, "bit")
    same(r.eval("return redis.sha1hex('')", 0), "da39a3ee5e6b4b0d3255bfef95601890afd80709", "sha1hex")
    same(
        r.eval(
            """
redis.call('ZADD', KEYS[1], 1, 'a', 2, 'b', 3, 'c')
local out = {}
for i, v in ipairs(redis.call('ZRANGE', KEYS[1], 0, -1, 'WITHSCORES')) do out[i] = v end
table.sort(out)
return table.concat(out, ',')""",
            1,
            "z",
        ),
        "1,2,3,a,b,c",
        "loops",
    )
    same(
        r.function_load(
            """#!lua name=mylib
redis.register_function('hset_twice', function(keys, args)
  redis.call('HSET', keys[1], args[1], args[2])
  return redis.call('HGET', keys[1], args[1])
end)""",
            replace=True,
        ),
        "mylib",
        "FUNCTION LOAD",
    )
    same(r.fcall("hset_twice", 1, "h", "f", "v"), "v", "FCALL")
    r.function_delete("mylib")
