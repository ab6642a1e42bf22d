# The load of jobs.py for Sidekiq, whose workers start after this file is loaded.
require "benchmark"

Sidekiq.logger.level = Logger::ERROR
Redis.silence_deprecations = true
$stdout.sync = true

class EmptyJob
  include Sidekiq::Worker
  FINISHED = Thread::Queue.new

  def perform(*)
    FINISHED << Process.clock_gettime(Process::CLOCK_MONOTONIC)
  end
end

jobs = Integer(ENV.fetch("JOBS"))
enqueuing = Benchmark.realtime { jobs.times { |user| EmptyJob.perform_async(user, "x" * 400) } }

Thread.new do
  first, last = jobs.times.map { EmptyJob::FINISHED.pop }.minmax
  puts enqueuing, last - first
  exit!(0)
end
