package virtual

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// TestRoundTripsOfPrograms imitates what popular libraries send for one job or request: the same kinds of commands, in
// the same pipelines, transactions and scripts. Keys that such a library gives no common tag are in two groups.
//
// The models are Sidekiq 6.4, BullMQ 6.7, Celery 5.2, connect-redis 9, rate-limiter-flexible 11 and rate-limit-redis 6.
// The rows with MULTI for Sidekiq, sessions and rate limiters, and the fixed window, are common patterns without a model.
//
// The libraries wait for each reply before they send the next command, and each command must be atomic. On two groups, that
// takes two commits, and the leader of the higher group must first know the other's keys. With near leaders, "BullMQ: take
// and finish" has these round trips:
//
//   - 2 for BZPOPMIN of the marker. It waits until the script that added the job has unlocked the marker, and then commits.
//   - 3 for the script that takes the job. It fetches the changed marker, and commits on two groups.
//   - 3 for the script that finishes it, which does the same.
//
// "Celery: run" has these:
//
//   - 4 for BRPOP of four lists, one for each priority. It reads both groups as of one time, which takes two, and commits on
//     both.
//   - 2 for the MULTI that records the task as unacknowledged, on two groups.
//   - 1 for the linearizable GET of an earlier result.
//   - 2 for the MULTI that stores and publishes the result. PUBLISH returns the number of subscribers, so after a pause the
//     leader asks the other nodes before it commits.
//
// The hash decides which keys are in the higher group. BullMQ takes two round trips fewer if its marker is there, and Celery
// three if its queue is.
func TestRoundTripsOfPrograms(t *testing.T) { checkRoundTrips(t, programTrips) }

var programTrips = []tripRow{
	{"Sidekiq: enqueue", 2, 4, sends("SADD $aqueues default; LPUSH $bqueue job")},
	{"Sidekiq: enqueue in MULTI", 3, 4, sends("MULTI; SADD $aqueues default; LPUSH $bqueue job; EXEC")},
	{"Sidekiq: schedule", 1, 2, sends("ZADD $aschedule 9 job")},
	{"Sidekiq: fetch", 1, 2, given("LPUSH $aqueue job", sends("BRPOP $aqueue 2"))},
	{"Sidekiq: fetch from two queues", 3, 4, given("LPUSH $bqueue job", sends("BRPOP $aqueue $bqueue 2"))},
	{"Sidekiq: fetch, from the push", 2, 4, wakes("LPUSH $aqueue job", sendsApart("BRPOP $aqueue 9"))},

	{"BullMQ: add, one tag", 1, 2, stepsOfJob(withOneTag(bullJob), 0, 1)},
	{"BullMQ: take and finish, one tag", 3, 6, stepsOfJob(withOneTag(bullJob), 1, 4)},
	{"BullMQ: busy worker, one tag", 1, 2, stepsOfJob(withOneTag(busyBullJob), 1, 2)},
	{"BullMQ: add", 3, 4, stepsOfJob(bullJob, 0, 1)},
	{"BullMQ: take and finish", 8, 10, stepsOfJob(bullJob, 1, 4)},
	{"BullMQ: take and finish, marker in the higher group", 6, 8, stepsOfJob(withGroupsSwapped(bullJob), 1, 4)},
	{"BullMQ: busy worker", 3, 3, stepsOfJob(busyBullJob, 1, 2)},

	{"Celery: send", 1, 2, func(l *tripLab) {
		sendsApart("SUBSCRIBE $aresult")(l)
		l.send("LPUSH $aqueue task")
	}},
	{"Celery: fetch", 4, 5, stepsOfJob(celeryJob, 1, 2)},
	{"Celery: fetch, queue in the higher group", 1, 2, stepsOfJob(withGroupsSwapped(celeryJob), 1, 2)},
	{"Celery: run", 9, 12, whileSubscribed(stepsOfJob(celeryJob, 1, 5))},
	{"Celery: run, one tag", 5, 8, whileSubscribed(stepsOfJob(withOneTag(celeryJob), 1, 5))},
	{"Celery: acknowledge", 2, 3, stepsOfJob(celeryJob, 5, 6)},

	{"session: load and touch", 2, 3, given("SET $a data EX 600", sends("GET $a", "EXPIRE $a 600"))},
	{"session: load and save", 2, 3, given("SET $a data EX 600", sends("GET $a", "SET $a new EX 600"))},
	{"session: load and save a hash", 2, 3, given("HSET $a f 1", sends("HGETALL $a", "MULTI; HSET $a f 2; EXPIRE $a 600; EXEC"))},

	{"rate limiter: fixed window", 1, 2, sends("INCR $a; EXPIRE $a 600")},
	{"rate limiter: MULTI", 1, 2, sends("MULTI; ZREMRANGEBYSCORE $a 0 5; ZADD $a 9 m; ZCARD $a; EXPIRE $a 600; EXEC")},
	{"rate limiter: script", 1, 2, sends(scriptOf("$a", "SET $a 0 EX 600 NX; INCRBY $a 1; PTTL $a"))},

	{"script that only reads", 1, 1, sends(scriptOf("$a", "GET $a; PTTL $a"))},
	{"script that may write, first call", 2, 3, sends(`EVAL "if KEYS[1] then redis.call('set', KEYS[1], '$p') end" 1 $a`)},
	{"script that may write, later call", 1, 2, func(l *tripLab) {
		const call = `EVAL "if KEYS[1] then redis.call('incr', KEYS[1]) end" 1 $a`
		sends(call, call, call, call)(l)
		l.begin()
		l.send(call)
	}},
}

// celeryJob has the steps of a task.
var celeryJob = []string{
	"LPUSH $aqueue task$i",
	"BRPOP $aqueue $bqueue3 $aqueue6 $bqueue9 1",
	"MULTI; ZADD $aindex 9 $i; HSET $bunacked $i task; EXEC",
	"GET $aresult$i",
	"MULTI; SETEX $aresult$i 600 done; PUBLISH $aresult$i done; EXEC",
	// The worker acknowledges the task on another connection while it runs, so the result does not wait for this step.
	"MULTI; ZREM $aindex $i; HDEL $bunacked $i; EXEC",
}

// bullJob has the steps of a job in an otherwise empty queue. The worker then looks for another job, in vain.
var bullJob = []string{addJob, "BZPOPMIN $amarker 5", takeJob, finishJob, "BZPOPMIN $amarker 5", scriptOf(workerKeys, findJob, findNoJob)}

// busyBullJob has the steps of a job if others are waiting. One script finishes a job, and takes the next.
var busyBullJob = []string{
	strings.ReplaceAll(addJob, "$i", "$n"),
	scriptOf(finishKeys, completeJob, findJob, strings.ReplaceAll(lockJob, "$i", "$n")),
}

// These are the parts of BullMQ's scripts. They declare the keys of the queue, but hardly any of the job.
const (
	workerKeys = "$bwait $aactive $aprioritized $bevents $astalled $blimiter $bdelayed $apaused $ameta $bpc $amarker"
	finishKeys = workerKeys + " $bcompleted $ajob$i $ametrics"

	findJob     = "HMGET $ameta paused; ZRANGEBYSCORE $bdelayed 0 9; RPOPLPUSH $bwait $aactive"
	findNoJob   = "ZPOPMIN $aprioritized; DEL $bpc; ZRANGE $bdelayed 0 0"
	lockJob     = "SET $block$i me EX 600; XADD $bevents * is active; HINCRBY $ajob$i starts 1; ZADD $amarker 0 0; HGETALL $ajob$i"
	completeJob = "EXISTS $ajob$i; SCARD $adependencies$i; ZCARD $bunsuccessful$i; GET $block$i; DEL $block$i; SREM $astalled $i; " +
		"LREM $aactive -1 $i; ZADD $bcompleted 9 $i; HSET $ajob$i result 1; XADD $bevents * is completed"
)

var (
	addJob = scriptOf("$bwait $apaused $ameta $aid $bcompleted $bdelayed $aactive $bevents $amarker",
		"INCR $aid; HGET $ameta max; HMSET $ajob$i data 1; XADD $bevents * is added; LPUSH $bwait $i; ZADD $amarker 0 0")
	takeJob   = scriptOf(workerKeys, findJob, lockJob)
	finishJob = scriptOf(finishKeys, completeJob, findJob, findNoJob)
)

// stepsOfJob measures steps[from:to] of the second job. The first is not typical, because leaders remember the keys of
// other groups. $i stands for the number of the job, and $n for the next one.
func stepsOfJob(steps []string, from, to int) func(*tripLab) {
	return func(l *tripLab) {
		sends(replacedIn(steps, "$i", "1", "$n", "2")...)(l)
		time.Sleep(2 * time.Second) // No count may depend on what a node remembers for only a second.
		second := replacedIn(steps, "$i", "2", "$n", "3")
		sends(second[:from]...)(l)
		l.began = time.Now()
		sends(second[from:to]...)(l)
	}
}

// whileSubscribed returns an operation during which a client waits for the results of Celery's tasks.
func whileSubscribed(run func(*tripLab)) func(*tripLab) {
	return func(l *tripLab) {
		c := connTo(l.Cluster, l.local)
		defer c.close()
		l.sendOn(c, "SUBSCRIBE $aresult1; SUBSCRIBE $aresult2")
		run(l)
	}
}

// scriptOf returns an EVAL that declares some keys, and runs the commands.
func scriptOf(keys string, commands ...string) string {
	var code strings.Builder
	for command := range strings.SplitSeq(strings.Join(commands, "; "), "; ") {
		fmt.Fprintf(&code, "redis.call('%s') ", strings.ReplaceAll(command, " ", "','"))
	}
	return fmt.Sprintf("EVAL %q %d %s", code.String(), len(strings.Fields(keys)), keys)
}

func withOneTag(steps []string) []string { return replacedIn(steps, "$b", "$a") }

func withGroupsSwapped(steps []string) []string { return replacedIn(steps, "$a", "$b", "$b", "$a") }

func replacedIn(steps []string, oldNew ...string) (replaced []string) {
	for _, step := range steps {
		replaced = append(replaced, strings.NewReplacer(oldNew...).Replace(step))
	}
	return replaced
}

// sendsApart is like sends, on a connection of its own.
func sendsApart(pipeline string) func(*tripLab) {
	return func(l *tripLab) {
		c := connTo(l.Cluster, l.local)
		defer c.close()
		l.sendOn(c, pipeline)
	}
}
