# What the Ruby applications share.
require 'rbconfig'
require 'sidekiq'
require 'sidekiq/api'

# All keys have the same hash tag, as Redis Cluster requires.
CONNECTION = { url: ENV['REDIS_URL'], namespace: '{sidekiq}' }.freeze
Sidekiq.configure_server { |config| config.redis = CONNECTION }
Sidekiq.configure_client { |config| config.redis = CONNECTION }

def wait_for(what, seconds = 60)
  finish = Time.now + seconds
  until yield
    raise "waited #{seconds} s for #{what}" if Time.now > finish

    sleep 0.1
  end
end

# Runs Sidekiq's own program with the jobs of a file, and ends it gracefully.
def with_worker(file, *options)
  start = 'Sidekiq::CLI.instance.tap(&:parse).run'
  worker = spawn(RbConfig.ruby, '-r', 'sidekiq/cli', '-e', start, '--', '-r', file, '-c', '4', *options)
  yield
  Process.kill('TERM', worker)
  Process.wait(worker)
end
