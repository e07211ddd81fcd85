package virtual

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// A form is a command in which K stands for a key, N for a small number, and T for a time in the far future.

// optionForms has what the catalog cannot tell: options, and arguments that are not numbers.
var optionForms = strings.Split("set K N nx, set K N xx, set K N get, set K N nx get, set K N keepttl, set K N exat T, "+
	"set K N pxat 1, set K text, expireat K T, expireat K T nx, expireat K T xx, expireat K T gt, expireat K T xx lt, "+
	"expire K -1, expire K -1 xx, getex K exat T, incrby K 9223372036854775807, mget K K K, exists K K K, del K K, "+
	"mset K N K N, msetnx K N K N, lmove K K left right, lmpop 2 K K left, zmpop 2 K K min, zunionstore K 2 K K, "+
	"bitop or K K K, sort K store K, xread streams K 0", ", ")

// formOf returns the shortest form of a command.
func formOf(e *catalog.Entry) string {
	args := strings.Split(e.Name, "|")
	count := max(e.Arity, -e.Arity)
	first, last, step := e.Keys[0], e.Keys[1], e.Keys[2]
	if last < 0 {
		last += count
	}
	for i := len(args); i < count; i++ {
		if first > 0 && i >= first && i <= last && (i-first)%step == 0 {
			args = append(args, "K")
		} else {
			args = append(args, "N")
		}
	}
	switch e.Name {
	case "eval", "eval_ro":
		return e.Name + " return(KEYS[1]) 1 K"
	case "zunion", "zinter", "zdiff", "zintercard", "sintercard", "lmpop", "zmpop", "msetex":
		copy(args[1:], []string{"1", "K"})
	case "zunionstore", "zinterstore", "zdiffstore":
		copy(args[2:], []string{"1", "K"})
	}
	return strings.Join(args, " ")
}

// formsOf returns optionForms, and a form of each wanted command that a leader can run.
func formsOf(isWanted func(*catalog.Entry) bool) []string {
	forms := slices.Clone(optionForms)
	for _, e := range catalog.All() {
		if e.AtLeader && len(e.Subs) == 0 && isWanted(e) {
			forms = append(forms, formOf(e))
		}
	}
	return forms
}

// fillForm returns a command of a form, or several if "; " separates them. key returns the next key.
func fillForm(random *rand.Rand, form string, key func() string) (commands []string) {
	for command := range strings.SplitSeq(form, "; ") {
		args := strings.Fields(command)
		for i, arg := range args {
			switch arg {
			case "K":
				args[i] = key()
			case "N":
				args[i] = fmt.Sprint(1 + random.IntN(3))
			case "T":
				args[i] = fmt.Sprint(33177117420 + random.Int64N(3))
			}
		}
		commands = append(commands, strings.Join(args, " "))
	}
	return commands
}

// pipeline sends commands in one write, and returns their replies, including errors.
func (c *conn) pipeline(t *testing.T, commands []string) []any {
	t.Helper()
	mustSucceed(t, c.send(strings.Join(commands, "\n")))
	c.netConn.SetReadDeadline(time.Now().Add(time.Hour))
	replies := make([]any, len(commands))
	for i := range replies {
		var err error
		replies[i], err = parseReply(c.reader)
		mustSucceed(t, err)
	}
	return replies
}

// isComparable reports whether a command on keys has the same replies and effects in each run, also in Redis 7.0.
func isComparable(e *catalog.Entry) bool {
	const others = "expire pexpire setex psetex ttl pttl " + // The servers have different clocks.
		"spop srandmember hrandfield zrandmember " + // These are random.
		"hgetall hkeys hvals hscan sscan zscan sunion sinter sdiff smembers " + // These have no order.
		"dump pfadd pfcount pfmerge pfdebug memory object xinfo" // These show how a value is stored.
	name, _, _ := strings.Cut(e.Name, "|")
	return strings.Contains(formOf(e), "K") && e.Blocks == nil && e.Since < "7.1" && !slices.Contains(strings.Fields(others), name)
}

// TestRandomPipelinesAreAsInRedis sends random pipelines to a cluster, and their commands one by one to a redis-server.
// Each pipeline is followed by one that reads all keys.
func TestRandomPipelinesAreAsInRedis(t *testing.T) {
	t.Parallel()
	reference := redistest.Start(t)
	forms := formsOf(isComparable)
	translated, values := translatedForms(), valueForms()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 8, Groups: 2})
		tags := keyOfEachGroup(c)
		keys := []string{tags[0] + "a", tags[0] + "b", tags[0] + "c", tags[1] + "a", "untagged"}
		var readAll []string
		for _, key := range keys {
			readAll = append(readAll, fillForm(nil, "type K; pexpiretime K; get K; hmget K 1 2 3; lrange K 0 -1; "+
				"smismember K 1 2 3; zrange K 0 -1 withscores; xrange K - +", func() string { return key })...)
		}
		for seed := range uint64(size.Choose(t, 100, 1000)) {
			random := rand.New(rand.NewPCG(seed, 0))
			// With few forms, some pipelines have only plain operations, or fit a frame.
			usedForms := []string{"del K", []string{"set K N", "hset K N N", "rpush K N", "sadd K N", "zadd K N N"}[random.IntN(5)]}
			for range 1 << random.IntN(6) {
				usedForms = append(usedForms, forms[random.IntN(len(forms))], optionForms[random.IntN(len(optionForms))])
			}
			keyCount := 1 + random.IntN(len(keys))
			commands := []string{fmt.Sprint("select ", seed%2)}
			ours := connTo(c, random.IntN(len(c.Nodes)))
			var replies []any
			if seed%5 < 2 {
				// Only translated commands meet values of all types. The values come first, in a pipeline of their own.
				for _, key := range keys {
					commands = append(commands, fillForm(random, "del K; "+values[random.IntN(len(values))], func() string { return key })...)
				}
				replies = ours.pipeline(t, commands)
				usedForms = nil
				for range 1 << random.IntN(6) {
					usedForms = append(usedForms, translated[random.IntN(len(translated))])
				}
			}
			for range 60 {
				form := usedForms[random.IntN(len(usedForms))]
				if seed%3 == 0 && random.IntN(4) == 0 {
					form = "multi; " + form + "; " + usedForms[random.IntN(len(usedForms))] + "; exec"
				}
				commands = append(commands, fillForm(random, form, func() string { return keys[random.IntN(keyCount)] })...)
			}
			replies = slices.Concat(replies, ours.pipeline(t, commands[len(replies):]), ours.pipeline(t, readAll))
			ours.close()
			commands = append(commands, readAll...)
			mustBeAsInRedis(t, reference, fmt.Sprint("seed ", seed), commands, replies)
		}
	})
}

// runsAlone reports whether a command is one of those in the first row of the table in docs/reference/redis.md,
// Round trips of a pipeline. They may block, or concern all keys or all nodes.
func runsAlone(e *catalog.Entry) bool {
	names := strings.Fields("keys scan randomkey dbsize flushdb flushall script|load script|flush script|exists")
	// With an unknown script, as here, EVALSHA asks the other nodes.
	return e.Blocks != nil || slices.Contains(names, e.Name) || strings.HasPrefix(e.Name, "evalsha")
}

// TestRoundTripsOfPipelinesDoNotGrow repeats each command of the catalog in turn with two random others, on keys with one
// tag, and on keys whose tags differ from command to command.
func TestRoundTripsOfPipelinesDoNotGrow(t *testing.T) {
	const copies, roundTripsMax = 32, 10 // With fewer than 64 commands, writes wait for earlier messages.
	t.Parallel()
	forms := formsOf(func(e *catalog.Entry) bool { return !runsAlone(e) })
	forms = append(forms, "multi; sadd K N; lpush K N; exec", "multi; incr K; expire K 60; exec", "multi; get K; exec", "multi; blpop K 1; exec")
	hasNoKey := func(form string) bool { return !strings.Contains(form, "K") }
	others := slices.DeleteFunc(slices.Clone(forms), hasNoKey)
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		l := newTripLab(t, c, 16 /* shards */, 0 /* local */)
		random := rand.New(rand.NewPCG(1, 0))
		for n, form := range forms {
			pattern := []string{form, others[random.IntN(len(others))], others[random.IntN(len(others))]}
			for _, tagCount := range []int{1, len(pattern) * copies} {
				var commands []string
				for i, form := range slices.Repeat(pattern, copies) {
					key := func() string { return fmt.Sprintf("{%d-%d}%d", n, i%tagCount, random.IntN(2)) }
					commands = append(commands, fillForm(random, form, key)...)
				}
				began := time.Now()
				l.redis.pipeline(t, commands)
				if got := time.Since(began) / zoneRoundTrip; got > roundTripsMax {
					t.Errorf("%d times %q with %d tags: %d round trips", copies, pattern, tagCount, got)
				}
			}
		}
	})
}

// TestPromisesThatCostRoundTrips has an example for each row of the table in docs/reference/redis.md, Round trips of
// a pipeline. Only large values are left to TestLargeValuesStayOutOfTheLog of package resp.
func TestPromisesThatCostRoundTrips(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		l := newTripLab(t, c, 16 /* shards */, 0 /* local */)
		for _, row := range []struct {
			promise, pipeline string
			copies            int
		}{
			{"nothing runs while a command may block", "RPUSH $a 1; BLPOP $a 1", 10},
			{"a command on all keys sees exactly the earlier writes", "SET $a 1; DBSIZE", 10},
			{"WATCH sees the earlier writes", "WATCH $a; MULTI; INCR $a; EXEC", 10},
			{"a client that is woken publishes after earlier messages", "PUBLISH news 1; LPUSH $a 1", 10},
			{"messages keep their order", "PUBLISH news 1; EVAL return 1 $a", 32},
			{"a cached value is invalidated", "CLIENT TRACKING on NOLOOP; SET $a 1; GET $a", 32},
		} {
			if got := l.measure(tripRow{name: row.promise, run: sends(repeated(row.copies, row.pipeline))}); got < float64(row.copies)*3/4 {
				t.Errorf("%d times %q took only %.1f round trips, although %s", row.copies, row.pipeline, got, row.promise)
			}
		}
	})
}
