# Commands that redis-rb may send again, and that take effect once.
#
#   redis = Redis.new(port: 7002, reconnect_attempts: 3).extend(Once)
#   sold = redis.once("INCR", "sold")

require "securerandom"

module Once
  # Returns the reply as the server sends it. Retries must end within the given seconds.
  def once(*command, seconds: 600)
    # redis-rb retries inside call, so each attempt has the same ID. Middleware would make a new ID for each.
    call("ONCE", SecureRandom.uuid, seconds, *command)
  end
end
