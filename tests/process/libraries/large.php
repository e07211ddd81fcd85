<?php
// Pushes as many and as large jobs to Laravel's queue as busy programs do.
//
// Run it with REDIS=HOST:PORT[,HOST:PORT...] [SCALE=10] php -d memory_limit=2G large.php

require_once 'Illuminate/Queue/autoload.php';
require_once 'Illuminate/Redis/autoload.php';

use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;

const MB = 1000000;

class Report
{
    public function __construct(public int $number, public string $text)
    {
    }
}

function timed(string $what, callable $run): void
{
    $began = microtime(true);
    $run();
    printf("%8.2f s  %s\n", microtime(true) - $began, $what);
}

function check(string $what, mixed $got, mixed $want): void
{
    if ($got !== $want) {
        fwrite(STDERR, "$what: got " . var_export($got, true) . ', want ' . var_export($want, true) . "\n");
        exit(1);
    }
}

$scale = (int) (getenv('SCALE') ?: 1);
[$host, $port] = explode(':', explode(',', getenv('REDIS'))[0]);
$container = new Container();
$manager = new RedisManager($container, 'phpredis', ['default' => ['host' => $host, 'port' => (int) $port, 'database' => 0, 'read_timeout' => 120]]);
$manager->connection()->flushdb();
$queue = new RedisQueue($manager);
$queue->setContainer($container);

$count = min(10000 * $scale, 70000); // a request has up to 80 MiB
$jobs = array_map(fn ($i) => new Report($i, str_repeat('t', 350)), range(1, $count)); // about 700 bytes each
timed("Laravel: bulk with $count jobs", fn () => $queue->bulk($jobs));
check('jobs', $queue->size(), $count);

$bytes = 5 * MB * $scale; // a pop answers with the job twice
timed('Laravel: a job of ' . $bytes / MB . ' MB', fn () => $queue->pushOn('large', new Report(1, str_repeat('t', $bytes))));
$job = $queue->pop('large');
check('the text', strlen(unserialize($job->payload()['data']['command'])->text), $bytes);
timed('Laravel: delete it', fn () => $job->delete());
check('what is left', $queue->size('large'), 0);
