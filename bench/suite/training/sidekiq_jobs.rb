# Trains on a backlog of jobs, and then on jobs that arrive while the workers are blocked.
Sidekiq.logger.level = Logger::ERROR
Redis.silence_deprecations = true

class InvoiceJob
  include Sidekiq::Worker
  FINISHED = Thread::Queue.new

  def self.enqueue(number)
    perform_async(number, ["line item"] * (number % 60))
    perform_in(3600 + number, number, []) if (number % 20).zero?
  end

  def perform(number, _lines)
    FINISHED << number
  end
end

jobs = Integer(ENV.fetch("JOBS"))
backlog = jobs * 3 / 4
backlog.times { |number| InvoiceJob.enqueue(number) }

Thread.new do
  Thread.current.abort_on_exception = true
  jobs.times do |number|
    InvoiceJob.enqueue(number) if number >= backlog
    InvoiceJob::FINISHED.pop
  end
  exit!(0)
end
