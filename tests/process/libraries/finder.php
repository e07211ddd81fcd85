<?php
// Writes steadily through phpredis. finder_test.go describes the arguments and the output.

// RedisSentinel only asks one Sentinel for an address. Each program that uses it has a function like this one.
function master(array $nodes): Redis
{
    foreach ($nodes as $node) {
        [$host, $port] = explode(':', $node);
        try {
            [$host, $port] = (new RedisSentinel($host, (int) $port))->getMasterAddrByName('mymaster');
            $redis = new Redis();
            $redis->connect($host, (int) $port);
            return $redis;
        } catch (RedisException $e) {
            continue;
        }
    }
    throw $e;
}

// phpredis 5.3.7 crashes if MOVED names a node that was not in its first map
// (docs/reference/redis-libraries.md). On a busy machine a node may be missing from the map for a moment.
function cluster(array $nodes): RedisCluster
{
    while (count(($cluster = new RedisCluster(null, $nodes))->_masters()) < count($nodes)) {
        usleep(10_000);
    }
    return $cluster;
}

$nodes = explode(',', getenv('REDIS'));
$cluster = $argv[1] === 'cluster' ? cluster($nodes) : null;
for ($master = null; ;) {
    foreach (array_slice($argv, 2) as $key) {
        try {
            $redis = $cluster ?? ($master ??= master($nodes));
            echo $redis->set($key, 'phpredis') ? "ok $key\n" : "failed {$redis->getLastError()}\n";
        } catch (RedisException | RedisClusterException $e) {
            $master = null;
            echo "failed {$e->getMessage()}\n";
        }
        usleep(10_000);
    }
}
