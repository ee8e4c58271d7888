# frozen_string_literal: true

# Backlogs in Sidekiq: ruby sidekiq.rb URL SIZE STEP...
#
# Sidekiq moves due and retried jobs one at a time, so those steps take only the first jobs of the backlog.

require 'sidekiq'
require 'sidekiq/api'
require 'sidekiq/scheduled'

url, size, *steps = ARGV
SIZE = Integer(size)
MOVED = SIZE / 200
BATCH = 1000
NOW = 1_700_000_000

ids = Random.new(steps.join.sum)
SecureRandom.define_singleton_method(:hex) { |bytes| ids.bytes(bytes).unpack1('H*') }
Time.define_singleton_method(:now) { Time.at(NOW) }
Redis.exists_returns_integer = true
Redis.sadd_returns_boolean = false
Sidekiq.redis = { url: url, network_timeout: 3600 }

# Is never run.
class MailJob
  include Sidekiq::Worker
end

# Client middleware that stops a poller after `MOVED` jobs.
class StopPoller
  def initialize(poller, pushed)
    @poller = poller
    @pushed = pushed
  end

  def call(_class, job, _queue, _pool)
    @poller.terminate if (@pushed << job).size == MOVED
    yield
  end
end

def expect(found, wanted)
  raise "#{found.inspect}, not #{wanted.inspect}" unless found == wanted
end

def arguments(number)
  ["user#{number}@example.com", 'newsletter']
end

# A time in the past, which is different for every job.
def past(number)
  NOW - SIZE + number - 0.5
end

# Sidekiq has no call that fails jobs in bulk.
def fill_failed(set)
  failure = { class: 'MailJob', queue: 'default', retry: true, retry_count: 3, error_class: 'IOError', failed_at: NOW }
  (1..SIZE).each_slice(BATCH) do |numbers|
    jobs = numbers.map do |number|
      [past(number), Sidekiq.dump_json(failure.merge(args: arguments(number), jid: SecureRandom.hex(12)))]
    end
    Sidekiq.redis { |redis| redis.zadd(set, jobs) }
  end
end

# What the command line may name.
module Steps
  module_function

  def schedule
    (1..SIZE).each_slice(BATCH) do |numbers|
      times = numbers.map { |number| past(number) }
      Sidekiq::Client.push_bulk('class' => MailJob, 'args' => numbers.map { |number| arguments(number) }, 'at' => times)
    end
  end

  def fall_due
    poller = Sidekiq::Scheduled::Enq.new
    Sidekiq.client_middleware { |chain| chain.add(StopPoller, poller, []) }
    poller.enqueue_jobs
    expect([Sidekiq::ScheduledSet.new.size, Sidekiq::Queue.new.size], [SIZE - MOVED, MOVED])
  end

  def enqueue
    MailJob.perform_bulk((1..SIZE).map { |number| arguments(number) })
  end

  # The job is at the far end of the list.
  def delete_oldest
    oldest = Sidekiq.redis { |redis| redis.lindex('queue:default', -1) }
    expect(Sidekiq::JobRecord.new(oldest).delete, true)
  end

  def drain
    [Sidekiq::Queue.new, Sidekiq::ScheduledSet.new].each(&:clear)
    stats = Sidekiq::Stats.new
    expect([stats.enqueued, stats.scheduled_size], [0, 0])
  end

  def fail_jobs
    fill_failed('retry')
  end

  def retry_jobs
    Sidekiq::RetrySet.new.first(MOVED).each(&:retry)
    expect([Sidekiq::RetrySet.new.size, Sidekiq::Queue.new.size], [SIZE - MOVED, MOVED])
  end

  def bury
    fill_failed('dead')
  end

  # The next death removes all that exceeds `dead_max_jobs`.
  def trim
    Sidekiq::RetrySet.new.first.kill
    expect(Sidekiq::DeadSet.new.size, [SIZE + 1, Sidekiq::DeadSet.max_jobs - 1].min)
  end
end

steps.each { |step| Steps.public_send(step) }
