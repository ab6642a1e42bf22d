# redis-rb 4.
# Repeats writes: once, on a new connection
require 'redis'
require_relative 'app'

client = Redis.new(url: 'redis://mymaster', sentinels: SENTINELS, role: :master, timeout: TIMEOUT)
keep_writing { |number| client.rpush(KEY, number) }
