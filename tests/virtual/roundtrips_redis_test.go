package virtual

import "testing"

func TestRoundTripsOfRedisCommands(t *testing.T) { checkRoundTrips(t, redisTrips) }

var redisTrips = []tripRow{
	{"SET", 1, 2, sends("SET $a 1")},
	{"GET", 1, 1, sends("GET $a")},

	{"MSET, two groups", 2, 4, sends("MSET $a 1 $b 1")},
	{"DEL, two groups", 2, 4, given("MSET $a 1 $b 1", sends("DEL $a $b"))},

	{"pipeline of 100: SET", 2, 4, sends(repeated(100, "SET $p$i 1"))},
	{"pipeline of 100: HSET and EXPIRE, one tag", 2, 4, sends(repeated(50, "HSET $a$i f 1; EXPIRE $a$i 600"))},
	{"pipeline of 100: LPUSH and EXPIRE, one key", 1, 2, sends(repeated(50, "LPUSH $a 1; EXPIRE $a 600"))},
	{"pipeline of 100: SET and PUBLISH", 3, 6.5, sends(repeated(50, "SET $p$i 1; PUBLISH news 1"))},
	{"pipeline of 100: five kinds", 3, 4, sends(repeated(20, "SET $ps$i 1; GET $pg$i; HSET $ph$i f 1; LPUSH $pl$i 1; ZADD $pz$i 1 m"))},
	{"rate limiter: sliding window", 1, 2, sends("ZREMRANGEBYSCORE $a 0 5; ZADD $a 9 m; ZCARD $a; EXPIRE $a 600")},
}
