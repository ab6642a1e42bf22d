"""redis-py: all data types with RESP2 and RESP3."""
# Not in a cluster: it uses keys of several slots together

import redis
from app import URL, same


def main():
    for protocol in (2, 3):
        r = redis.Redis.from_url(URL, protocol=protocol, decode_responses=True)
        r.flushdb()
        r.hset("h", mapping={"a": 1, "b": 2})
        same(r.hgetall("h"), {"a": "1", "b": "2"}, "HGETALL")
        r.zadd("z", {"one": 1, "half": 0.5})
        same([tuple(x) for x in r.zrange("z", 0, -1, withscores=True)], [("half", 0.5), ("one", 1.0)], "ZRANGE")
        same(r.zscore("z", "half"), 0.5, "ZSCORE")
        same(r.zmscore("z", ["half", "none"]), [0.5, None], "ZMSCORE")
        r.sadd("s", "x", "y")
        same(set(r.smembers("s")), {"x", "y"}, "SMEMBERS")
        same(set(r.sinter("s", "s")), {"x", "y"}, "SINTER")
        same(r.smismember("s", ["x", "n"]), [1, 0], "SMISMEMBER")
        r.geoadd("g", (13.361389, 38.115556, "Palermo", 15.087269, 37.502669, "Catania"))
        same(round(float(r.geodist("g", "Palermo", "Catania", unit="km"))), 166, "GEODIST")
        same(r.geosearch("g", longitude=15, latitude=37, radius=100, unit="km"), ["Catania"], "GEOSEARCH")
        same(r.pfadd("p", "a", "b"), 1, "PFADD")
        same(r.pfcount("p"), 2, "PFCOUNT")
        same(r.bitfield("b").set("u8", 0, 255).get("u4", 0).execute(), [0, 15], "BITFIELD")
        assert r.config_get("maxmemory")["maxmemory"].isdigit()
        assert r.client_id() > 0 and r.client_list()
        assert r.info()["redis_version"]
        assert r.command_count() > 100
        assert r.client_info()["id"] == r.client_id()
        same(r.lmpop(1, "none", direction="LEFT"), None, "LMPOP")
        r.rpush("l", 1, 2, 3)
        same(r.blmove("l", "l2", 1, "LEFT", "RIGHT"), "1", "BLMOVE")
        same(list(r.blpop(["l"], 1)), ["l", "2"], "BLPOP")
        same(r.blpop(["none"], 0.1), None, "BLPOP timeout")
        same(r.lpos("l", "3"), 0, "LPOS")
        same(r.object("encoding", "h") in ("listpack", "ziplist", "hashtable"), True, "OBJECT ENCODING")
        r.set("copy", "me")
        same(r.copy("copy", "copied"), True, "COPY")
        dump = redis.Redis.from_url(URL, protocol=protocol).dump("copy")
        redis.Redis.from_url(URL, protocol=protocol).restore("restored", 0, dump)
        same(r.get("restored"), "me", "DUMP and RESTORE")
        same(r.sort("l2", desc=True), ["1"], "SORT")
        other = redis.Redis.from_url(URL, db=1)
        same(other.get("copy"), None, "database 1 is apart")
