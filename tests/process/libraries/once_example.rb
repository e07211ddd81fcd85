# Increments a key with examples/once/once.rb and prints the replies. Arguments: KEY TIMES.

require "redis"
require_relative "../../../examples/once/once"

redis = Redis.new(url: "redis://#{ENV.fetch("REDIS")}", reconnect_attempts: 3).extend(Once)
Integer(ARGV[1]).times { puts redis.once("INCR", ARGV[0]) }
