# What the Ruby writers share. harness/failover.py describes a writer.
SENTINELS = ENV['SENTINEL_PORTS'].split.map { |port| { host: '127.0.0.1', port: Integer(port) } }
KEY = ENV['KEY']
TIMEOUT = Float(ENV['TIMEOUT'])
$stdout.sync = true

def keep_writing
  (1..).each do |number|
    begin
      yield number
      puts "ok #{number}"
    rescue StandardError => e
      puts "error #{number} #{e.inspect}"
    end
    sleep Float(ENV['PAUSE'])
  end
end
