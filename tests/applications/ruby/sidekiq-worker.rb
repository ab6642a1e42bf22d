# Sidekiq: queues, schedules, retries, statistics and the list of processes.
require_relative 'app'

class AddJob
  include Sidekiq::Worker
  def perform(first, second)
    Sidekiq.redis { |redis| redis.incrby('total', first + second) }
  end
end

class FlakyJob
  include Sidekiq::Worker
  sidekiq_options retry: 2
  sidekiq_retry_in { 1 }
  def perform
    raise 'meant to fail' if Sidekiq.redis { |redis| redis.incr('runs') } < 2
  end
end

def value(key) = Sidekiq.redis { |redis| redis.get(key) }.to_i

if $PROGRAM_NAME == __FILE__
  10.times { |number| AddJob.perform_async(number, 1) }
  Sidekiq::Client.push_bulk('class' => AddJob, 'args' => [[100, 0], [200, 0]])
  AddJob.perform_in(1, 1000, 0)
  AddJob.perform_in(3600, 1, 0)
  FlakyJob.perform_async
  raise 'queue size' unless Sidekiq::Queue.new.size == 13
  raise 'scheduled' unless Sidekiq::ScheduledSet.new.size == 2

  with_worker(__FILE__) do
    wait_for('jobs') { value('total') == 1355 }
    wait_for('the retry') { value('runs') == 2 && Sidekiq::RetrySet.new.size.zero? }
    wait_for('the statistics') { Sidekiq::Stats.new.processed >= 14 }
    raise 'processes' unless Sidekiq::ProcessSet.new.size == 1
  end
  Sidekiq::ScheduledSet.new.clear
  raise 'clear' unless Sidekiq::ScheduledSet.new.size.zero?
end
