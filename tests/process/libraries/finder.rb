# Writes steadily through redis-rb. finder_test.go describes the arguments and the output.

require "redis"

mode, *keys = ARGV
nodes = ENV.fetch("REDIS").split(",").map { |node| node.split(":") }.map { |host, port| { host: host, port: Integer(port) } }
redis = mode == "cluster" ? Redis.new(cluster: nodes) : Redis.new(url: "redis://mymaster", sentinels: nodes, role: :master)
$stdout.sync = true

keys.cycle do |key|
  begin
    redis.set(key, "redis-rb")
    puts "ok #{key}"
  rescue => e
    puts "failed #{e.message}"
  end
  sleep 0.01
end
