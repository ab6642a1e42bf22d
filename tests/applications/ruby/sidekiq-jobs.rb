# Sidekiq runs 1,000 jobs with retries and delays: see harness/jobs.py.
# Jobs that a killed server may cost: 4, which its threads have removed from the queue without an answer
require_relative 'app'

class NumberedJob
  include Sidekiq::Worker
  sidekiq_options retry: 2
  sidekiq_retry_in { 1 }
  attr_accessor :earlier_runs

  def perform(number, due)
    early = Time.now.to_f < due - 0.1 ? ' early' : ''
    File.write(ENV['RUNS'], "#{number} #{earlier_runs}#{early}\n", mode: 'a')
    raise 'meant to fail' if (number % 10).zero? && earlier_runs.zero?
  end
end

# Gives each job the number of its earlier runs, which Sidekiq counts from the first retry on.
class CountRuns
  def call(job, message, _queue)
    job.earlier_runs = message['retry_count'] ? message['retry_count'] + 1 : 0
    yield
  end
end

Sidekiq.configure_server { |config| config.server_middleware { |chain| chain.add CountRuns } }

if $PROGRAM_NAME == __FILE__
  delayed, direct = (1..1000).partition { |number| number % 10 == 1 }
  Sidekiq::Client.push_bulk('class' => NumberedJob, 'args' => direct.map { |number| [number, 0] })
  due = Time.now.to_f + 5
  Sidekiq::Client.push_bulk('class' => NumberedJob, 'args' => delayed.map { |number| [number, due] }, 'at' => due)
  with_worker(__FILE__) { $stdin.read }
  left = [Sidekiq::Queue.new, Sidekiq::ScheduledSet.new, Sidekiq::RetrySet.new, Sidekiq::DeadSet.new].map(&:size)
  raise "jobs left: #{left}" unless left.sum.zero?
end
