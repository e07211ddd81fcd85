package virtual

import (
	"fmt"
	"strings"
	"testing"
)

// TestRoundTripsOfPrograms imitates what popular libraries send for one job or request: the same kinds of commands, in
// the same pipelines, transactions and scripts. Keys that such a library gives no common tag are in two groups.
func TestRoundTripsOfPrograms(t *testing.T) { checkRoundTrips(t, programTrips) }

var programTrips = []tripRow{
	{"Sidekiq: enqueue", 2, 4, sends("SADD $aqueues default; LPUSH $bqueue job")},
	{"Sidekiq: enqueue in MULTI", 3, 4, sends("MULTI; SADD $aqueues default; LPUSH $bqueue job; EXEC")},
	{"Sidekiq: schedule", 1, 2, sends("ZADD $aschedule 9 job")},
	{"Sidekiq: fetch", 1, 2, given("LPUSH $aqueue job", sends("BRPOP $aqueue 2"))},
	{"Sidekiq: fetch from two queues", 3, 4, given("LPUSH $bqueue job", sends("BRPOP $aqueue $bqueue 2"))},
	{"Sidekiq: fetch, from the push", 2, 4, wakes("LPUSH $aqueue job", sendsApart("BRPOP $aqueue 9"))},

	{"BullMQ: add, one tag", 1, 2, sends(withOneTag(addJob))},
	{"BullMQ: take and finish, one tag", 3, 6, given(withOneTag(addJob), sends("BZPOPMIN $amarker 5", withOneTag(takeJob), withOneTag(finishJob)))},
	{"BullMQ: add", 3, 4, sends(addJob)},
	{"BullMQ: take and finish", 6, 10, given(addJob, sends("BZPOPMIN $amarker 5", takeJob, finishJob))},

	{"Celery: send", 1, 2, func(l *tripLab) {
		sendsApart("SUBSCRIBE $aresult")(l)
		l.send("LPUSH $aqueue task")
	}},
	{"Celery: run", 11, 15, given("LPUSH $aqueue task", sends(
		"BRPOP $aqueue $bqueue3 $aqueue6 $bqueue9 1",
		"MULTI; ZADD $aindex 9 id; HSET $bunacked id task; EXEC",
		"MULTI; ZREM $aindex id; HDEL $bunacked id; EXEC",
		"GET $aresult",
		"MULTI; SETEX $aresult 600 done; PUBLISH $aresult done; EXEC",
	))},

	{"session: load and touch", 2, 3, given("SET $a data EX 600", sends("GET $a", "EXPIRE $a 600"))},
	{"session: load and save", 2, 3, given("SET $a data EX 600", sends("GET $a", "SET $a new EX 600"))},
	{"session: load and save a hash", 2, 3, given("HSET $a f 1", sends("HGETALL $a", "MULTI; HSET $a f 2; EXPIRE $a 600; EXEC"))},

	{"rate limiter: fixed window", 1, 2, sends("INCR $a; EXPIRE $a 600")},
	{"rate limiter: MULTI", 1, 2, sends("MULTI; ZREMRANGEBYSCORE $a 0 5; ZADD $a 9 m; ZCARD $a; EXPIRE $a 600; EXEC")},
	{"rate limiter: script", 1, 2, sends(scriptOf("$a", "HMGET $a tokens time", "HSET $a tokens 9 time 1", "EXPIRE $a 600"))},
}

// These scripts declare the keys of a queue, but not those of the job.
var (
	addJob    = scriptOf("$aid $bwait $amarker $bevents", "INCR $aid", "HSET $ajob data 1", "LPUSH $bwait 1", "ZADD $amarker 0 0", "XADD $bevents * is added")
	takeJob   = scriptOf("$bwait $aactive $bevents", "RPOPLPUSH $bwait $aactive", "SET $block me EX 600", "HINCRBY $ajob tries 1", "XADD $bevents * is active")
	finishJob = scriptOf("$aactive $bdone $bevents", "DEL $block", "LREM $aactive -1 1", "ZADD $bdone 9 1", "HSET $ajob result 1", "XADD $bevents * is done")
)

// scriptOf returns an EVAL that declares some keys, and runs the commands.
func scriptOf(keys string, commands ...string) string {
	var code strings.Builder
	for _, command := range commands {
		fmt.Fprintf(&code, "redis.call('%s') ", strings.ReplaceAll(command, " ", "','"))
	}
	return fmt.Sprintf("EVAL %q %d %s", code.String(), len(strings.Fields(keys)), keys)
}

func withOneTag(pipeline string) string { return strings.ReplaceAll(pipeline, "$b", "$a") }

// sendsApart is like sends, on a connection of its own.
func sendsApart(pipeline string) func(*tripLab) {
	return func(l *tripLab) {
		c := connTo(l.Cluster, l.local)
		defer c.close()
		l.sendOn(c, pipeline)
	}
}
