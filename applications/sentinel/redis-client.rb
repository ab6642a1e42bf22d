# redis-client, the library of Sidekiq 7 and later.
require 'redis-client'
require_relative 'app'

client = RedisClient.sentinel(name: 'mymaster', sentinels: SENTINELS, role: :master, timeout: TIMEOUT).new_client
keep_writing { |number| client.call('RPUSH', KEY, number) }
