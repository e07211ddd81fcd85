<?php
// Increments a key with examples/once/once.php and prints the replies. Arguments: KEY TIMES.

require __DIR__ . '/../../../examples/once/once.php';

$once = new Once(function () {
    [$host, $port] = explode(':', getenv('REDIS'));
    $redis = new Redis();
    $redis->connect($host, (int) $port, 1, null, 0, 5);
    return $redis;
});
for ($i = 0; $i < (int) $argv[2]; $i++) {
    echo $once->call(['INCR', $argv[1]]), "\n";
}
