# frozen_string_literal: true

# A Sidekiq application in Sentinel mode. SENTINELS is a list of HOST:PORT, with commas. FOLDER holds the test's files.
#
#   sidekiq --require ./sidekiq_app.rb   appends the number of each job that it runs to FOLDER/ran
#   ruby sidekiq_app.rb                  pushes jobs until it has pushed as many as FOLDER/wanted says, and appends the
#                                        number of each to FOLDER/pushed. It never ends by itself

require 'sidekiq'

FOLDER = ENV.fetch('FOLDER')

sentinels = ENV.fetch('SENTINELS').split(',').map do |address|
  host, port = address.split(':')
  { host: host, port: Integer(port) }
end
redis = { url: 'redis://default', sentinels: sentinels }
Sidekiq.configure_server { |config| config.redis = redis }
Sidekiq.configure_client { |config| config.redis = redis }

def record(name, number)
  File.write(File.join(FOLDER, name), "#{number}\n", mode: 'a')
end

# Leaves its trace outside the database under test.
class RecordedJob
  include Sidekiq::Worker

  def perform(number)
    record('ran', number)
  end
end

if $PROGRAM_NAME == __FILE__
  pushed = 0
  (0..).each do |number|
    sleep 0.005 until File.read(File.join(FOLDER, 'wanted')).to_i > pushed
    RecordedJob.perform_async(number)
    record('pushed', number)
    pushed += 1
  rescue Redis::BaseConnectionError
    # The job may or may not exist, so its number is not used again.
    sleep 0.02
  end
end
