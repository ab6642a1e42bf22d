# redis-client, the library of Sidekiq 7 and later.
# Repeats writes: with Sentinel, `reconnect_attempts` is 2 by default, also after a timeout
require 'redis-client'
require_relative 'app'

client = RedisClient.sentinel(name: 'mymaster', sentinels: SENTINELS, role: :master, timeout: TIMEOUT).new_client
keep_writing { |number| client.call('RPUSH', KEY, number) }
