# Sidekiq 6 pushes jobs.
# Repeats writes: as redis-rb does
require 'sidekiq'
require_relative 'app'

Redis.silence_deprecations = true
Redis.sadd_returns_boolean = false
Sidekiq.redis = { url: 'redis://mymaster', sentinels: SENTINELS, role: :master, network_timeout: TIMEOUT }
keep_writing { |number| Sidekiq::Client.push('class' => 'Job', 'queue' => KEY, 'args' => ["number-#{number}"]) }
