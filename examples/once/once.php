<?php
// Commands that are sent again through phpredis, and that take effect once.
//
//   $once = new Once(function () {
//       $redis = new Redis();
//       $redis->connect('127.0.0.1', 7002, 1, null, 0, 5);
//       return $redis;
//   });
//   $sold = $once->call(['INCR', 'sold']);

class Once
{
    private ?Redis $redis = null;

    public function __construct(private Closure $connect, private int $attemptsMax = 30)
    {
    }

    // Returns the reply as rawCommand does. Retries must end within the given seconds.
    public function call(array $command, int $seconds = 600): mixed
    {
        // phpredis does not send a command again, so this loop does. Each attempt has the same ID.
        $id = bin2hex(random_bytes(16));
        for ($attempt = 1; ; $attempt++) {
            try {
                $this->redis ??= ($this->connect)();
                return $this->redis->rawCommand('ONCE', $id, $seconds, ...$command);
            } catch (RedisException $e) {
                $this->redis = null;
                if ($attempt >= $this->attemptsMax) {
                    throw $e;
                }
                usleep(100_000);
            }
        }
    }
}
