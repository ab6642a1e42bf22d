# redis-rb 4: the calls that go to all masters.

require 'redis'

def expect(found, expected)
  raise "#{found.inspect} instead of #{expected.inspect}" unless found == expected
end

cluster = Redis.new(cluster: ["redis://127.0.0.1:#{ENV.fetch('REDIS_PORT')}"])
cluster.flushall
keys = (1..60).map { |number| "key#{number}" }.sort
keys.each { |key| cluster.set(key, key) }
expect([cluster.keys('*').sort, cluster.dbsize], [keys, 60])
cluster.script(:flush)
digest = cluster.script(:load, "return redis.call('GET', KEYS[1])")
expect(keys.map { |key| cluster.evalsha(digest, keys: [key]) }, keys)
cluster.flushall
expect(keys.count { |key| cluster.exists?(key) }, 0)
