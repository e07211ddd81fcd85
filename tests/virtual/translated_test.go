package virtual

import (
	"bufio"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// translatedForms returns the commands that the Redis port translates to KV operations, with all their options. Such a
// command has two implementations, and its neighbors in a pipeline or transaction decide which one runs.
func translatedForms() []string {
	forms := strings.Split("get K, getset K N, getdel K, setnx K N, setex K 9000 N, setex K 0 N, psetex K 9000000 N, "+
		"append K N, incr K, decr K, incrby K N, decrby K N, incrby K text, incrby K 9223372036854775807, "+
		"decrby K -9223372036854775808, mget K K, mset K N K N, msetnx K N K N, del K K, unlink K, exists K K, touch K K, "+
		"persist K, ttl K, pttl K, expiretime K, pexpiretime K, "+
		"getex K, getex K persist, getex K ex 9000, getex K ex 0, getex K exat T, getex K pxat 1", ", ")
	for _, condition := range []string{"", "nx", "xx"} {
		for _, expiry := range []string{"", "keepttl", "ex 9000", "px 9000000", "exat T", "pxat 33177117420000", "pxat 1", "ex 0"} {
			forms = append(forms, "set K N "+condition+" "+expiry, "set K N "+condition+" "+expiry+" get")
		}
	}
	for _, condition := range []string{"", "nx", "xx", "gt", "lt", "xx lt"} {
		for _, command := range []string{"expireat K T", "pexpireat K 33177117421000", "expireat K 1", "expire K -1", "pexpire K 0"} {
			forms = append(forms, command+" "+condition)
		}
	}
	// Two relative times compare differently if they are set in the same millisecond, so these have no GT or LT.
	return append(forms, "expire K 9000", "expire K 9000 nx", "pexpire K 9000000 xx")
}

// valueForms returns a form for each kind of value that a key can hold. The first leaves the key absent.
func valueForms() []string {
	paged := strings.Repeat("x", 9<<10)
	return []string{"exists K", "set K 7", "set K text", "setrange K 70000 x", "hset K 1 2", "rpush K 1", "sadd K 1", "zadd K 1 2",
		"xadd K 1-1 1 2", "hset K 1 " + paged, "rpush K " + paged}
}

// maskClocks replaces the numbers that depend on a server's clock: the time left until T, and relative expiry times.
func maskClocks(reply any) any {
	switch r := reply.(type) {
	case []any:
		for i := range r {
			r[i] = maskClocks(r[i])
		}
	case int:
		isT := r/10 == 3317711742 || r/10000 == 3317711742
		if r > 8000 && r < 1e15 && !isT && r/1000 != 70 { // Lengths of strings are about 70,000.
			return "depends on the clock"
		}
	}
	return reply
}

// mustBeAsInRedis sends commands to a redis-server one by one, and fails the test unless it gives the same replies.
func mustBeAsInRedis(t *testing.T, reference *redistest.Server, what string, commands []string, replies []any) {
	t.Helper()
	for i, command := range commands {
		want, _ := parseReply(bufio.NewReader(strings.NewReader(reference.Do(t, strings.Fields(command)...))))
		if got, want := fmt.Sprintf("%#v", maskClocks(replies[i])), fmt.Sprintf("%#v", maskClocks(want)); got != want {
			t.Fatalf("%s: %.80s returned %.200s, want %.200s, after %.80q", what, command, got, want, commands[:i])
		}
	}
}

// TestTranslatedCommandsAreAsInRedis runs each translated form on each kind of value, with and without an expiry, and
// among the neighbors that send it along each of its paths.
func TestTranslatedCommandsAreAsInRedis(t *testing.T) {
	t.Parallel()
	for name, neighbors := range map[string]string{
		"a pipeline of operations":       "%s",
		"a mixed pipeline":               "sadd {first}s 1; %s",
		"a transaction of operations":    "multi; %s; exec",
		"a transaction across groups":    "multi; incr {second}n; %s; exec",
		"a transaction run by a leader":  "multi; sadd {first}s 1; %s; exec",
		"a program that crosses a group": "multi; sadd {second}s 1; %s; exec",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			reference := redistest.Start(t)
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(1, cluster.Shape{Shards: 8, Groups: 2, Replicas: 1})
				tags := keyOfEachGroup(c)
				neighbors := strings.NewReplacer("{first}", tags[0], "{second}", tags[1]).Replace(neighbors)
				ours := connTo(c, 0)
				defer ours.close()
				for _, form := range translatedForms() {
					var prepare, run, read []string
					for i, value := range slices.Repeat(valueForms(), 2) {
						key := fmt.Sprint(tags[0], i)
						if i >= len(valueForms()) {
							value += "; expireat K 33177117421"
						}
						prepare = append(prepare, "del "+key+"; "+strings.ReplaceAll(value, "K", key))
						run = append(run, strings.NewReplacer("K", key, "N", "3", "T", "33177117422").Replace(form))
						read = append(read, strings.ReplaceAll("type K; pexpiretime K; getrange K -3 -1", "K", key))
					}
					for _, step := range []string{strings.Join(prepare, "; "), fmt.Sprintf(neighbors, strings.Join(run, "; ")), strings.Join(read, "; ")} {
						commands := strings.Split(step, "; ")
						mustBeAsInRedis(t, reference, form, commands, ours.pipeline(t, commands))
					}
				}
			})
		})
	}
}

// TestAFailedSetReturnsNoWrongValue checks that SET with NX and GET does not pass off a string that is too long for its
// reply as an empty one.
func TestAFailedSetReturnsNoWrongValue(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 8, Groups: 1, Replicas: 1})
		ours := connTo(c, 0)
		defer ours.close()
		ours.pipeline(t, []string{fmt.Sprint("setrange k ", limits.EntryResultBytesMax, " x")})
		got := ours.pipeline(t, []string{"set k v nx get"})[0]
		if text, _ := got.(refusal); !strings.Contains(string(text), "read the value with GET first") {
			t.Errorf("got %.80q, want a refusal", got)
		}
	})
}
