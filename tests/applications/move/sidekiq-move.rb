# Sidekiq's queued, scheduled and retrying jobs move to another server: see harness/move.py.
require 'json'
require_relative '../ruby/app'

STAGE = Integer(ENV['STAGE'])
Sidekiq.options[:poll_interval_average] = 1

class MovingJob
  include Sidekiq::Worker
  sidekiq_retry_in { 5 }

  def perform(name, stage, due)
    outcome = STAGE < stage ? 'failed' : 'done'
    outcome = 'early' if Time.now.to_f < due - 0.1
    File.write(ENV['RUNS'], "#{name} #{outcome} #{STAGE}\n", mode: 'a')
    raise 'meant to fail' if outcome == 'failed'
  end
end

if $PROGRAM_NAME == __FILE__
  case ENV['ACTION']
  when 'add'
    JSON.parse(ENV['JOBS']).each do |name, stage, queue, delay|
      MovingJob.set(queue: queue).perform_in(delay, name, stage, Time.now.to_f + delay)
    end
  when 'work'
    with_worker(__FILE__, '-q', 'default', '-q', "stage#{STAGE}") { $stdin.read }
  when 'count'
    stats = Sidekiq::Stats.new
    puts JSON.generate([stats.enqueued, stats.scheduled_size, stats.retry_size])
  end
end
