package virtual

import (
	"bufio"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// exchange sends the commands of a dialog one by one, and returns the replies as text, including errors.
func (c *conn) exchange(t *testing.T, dialog [][]string) (replies []string) {
	t.Helper()
	for _, args := range dialog {
		var request strings.Builder
		fmt.Fprintf(&request, "*%d\r\n", len(args))
		for _, arg := range args {
			fmt.Fprintf(&request, "$%d\r\n%s\r\n", len(arg), arg)
		}
		reply, err := c.do(strings.TrimSuffix(request.String(), "\n"))
		if refused := refusal(""); errors.As(err, &refused) {
			reply = refused
		} else if err != nil {
			t.Fatalf("%.40q: %v", args, err)
		}
		replies = append(replies, fmt.Sprintf("%#v", reply))
	}
	return replies
}

// dialogOf parses commands, one a line. A part in double quotes is one argument. <key> stands for key.
func dialogOf(text, key string) (dialog [][]string) {
	for line := range strings.Lines(strings.TrimSpace(text)) {
		var args []string
		for i, part := range strings.Split(line, `"`) {
			if i%2 == 1 {
				args = append(args, part)
				continue
			}
			for word := range strings.FieldsSeq(part) {
				args = append(args, strings.ReplaceAll(word, "<key>", key))
			}
		}
		dialog = append(dialog, args)
	}
	return dialog
}

// checkAsRedis runs a dialog on a real Redis and on a cluster, through each of the given ports, and compares the replies.
func checkAsRedis(t *testing.T, dialog [][]string, usesFinderPort ...bool) {
	nc, err := net.Dial("tcp", redistest.Start(t).Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	want := (&conn{netConn: nc, reader: bufio.NewReader(nc)}).exchange(t, dialog)
	runScenario(t, fault{}, "", func(s *scenario) {
		for _, atFinder := range usesFinderPort {
			c := &conn{cluster: s.Cluster, node: 1, usesFinderPort: atFinder}
			for i, got := range c.exchange(s.t, dialog) {
				if got != want[i] {
					s.t.Errorf("%.60q at the finder port: %v\n ours: %.300s\nRedis: %.300s", dialog[i], atFinder, got, want[i])
				}
			}
			c.close()
		}
	})
}

// impossibleKeys are names that Redis accepts, and that no shard can store.
var impossibleKeys = []string{"", strings.Repeat("k", 70_000), "\xff\xfeflot\x00\xffp"}

func TestImpossibleKeysAreMissing(t *testing.T) {
	const commands = `
		FLUSHALL
		EVAL "return 1" 1 <key>
		EVAL "return {#KEYS, #KEYS[1], ARGV[1]}" 2 <key> <key> x
		EVAL "return redis.call('incr', KEYS[2])" 3 <key> n <key>
		EVAL_RO "return redis.call('get', KEYS[2])" 2 <key> n
		EVAL "return {redis.call('get', KEYS[1]), redis.call('del', KEYS[1])}" 1 <key>
		EVAL_RO "return redis.call('mget', KEYS[1], 'n')" 1 <key>
		GET <key>
		GETDEL <key>
		GETEX <key>
		GETEX <key> EX 5
		SET <key> v XX
		STRLEN <key>
		TYPE <key>
		TTL <key>
		PEXPIRETIME <key>
		EXPIRE <key> 5
		EXPIRE <key> 0
		PERSIST <key>
		DUMP <key>
		MEMORY USAGE <key>
		OBJECT ENCODING <key>
		MOVE <key> 7
		COPY <key> other DB 7
		RENAME <key> other
		HGETALL <key>
		HDEL <key> f
		HSCAN <key> 0
		LPOP <key>
		LPUSHX <key> x
		RPOPLPUSH <key> other
		SORT <key>
		ZRANGE <key> 0 -1
		XRANGE <key> - +
		PFCOUNT <key>
		MSET a 1 b 2 c 3
		MGET a <key> b
		EXISTS a <key> b
		TOUCH <key>
		DEL a <key> b
		UNLINK <key>
		SADD s x
		SUNIONSTORE t s <key>
		SINTERSTORE <key> s none
		RPUSH l x
		BLPOP <key> l 1
		BLPOP <key> l 0.01
		BLPOP <key> 0.01
		BLMOVE <key> l LEFT LEFT 0.01
		XREAD BLOCK 10 STREAMS <key> $
		WATCH <key>
		WATCH <key> c
		MULTI
		GET <key>
		INCR c
		DEL <key>
		EXEC
		MULTI
		EVAL "return redis.call('incr', KEYS[2])" 2 <key> n
		EVAL "return 2" 1 <key>
		EXEC
		DBSIZE`
	var dialog [][]string
	for _, key := range impossibleKeys {
		dialog = append(dialog, dialogOf("SELECT 0"+commands+"\nSELECT 3"+commands, key)...)
	}
	checkAsRedis(t, dialog, false)
}

func TestImpossibleKeysOfScriptsAtTheFinderPortAndWithRights(t *testing.T) {
	checkAsRedis(t, dialogOf(`
		EVAL "return redis.call('set', KEYS[1], #KEYS[2])" 2 app:1 <key>
		ACL SETUSER narrow on >secret ~app:* +@all
		ACL SETUSER wide on >secret ~* +@all -flushall
		AUTH narrow secret
		EVAL "return 1" 2 app:1 <key>
		GET <key>
		AUTH wide secret
		EVAL "return redis.call('mget', KEYS[1], KEYS[2])" 2 app:1 <key>`, ""), true, false)
}

func TestImpossibleKeysAreNeverStored(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		c := s.dial(0)
		s.mustDo(c, "SET source 1")
		for _, key := range impossibleKeys {
			dialog := dialogOf(`
				SET <key> v
				MSET a 1 <key> 2
				INCR <key>
				RPUSH <key> x
				RENAME source <key>
				COPY source <key> DB 2
				ONCE id 60 SET <key> v
				ONCE id 60 EVAL "return 1" 1 <key>
				EVAL "redis.call('set', 'a', 1) redis.pcall('set', KEYS[1], 1)" 1 <key>`, key)
			for i, reply := range c.exchange(s.t, dialog) {
				if !strings.HasPrefix(reply, `"UNSUPPORTED `) {
					s.t.Errorf("%.60q replies %s, want a refusal", dialog[i], reply)
				}
			}
		}
		if keys := fmt.Sprint(s.mustDo(c, "KEYS *")); keys != "[source]" {
			s.t.Errorf("the refused commands leave the keys %.100s", keys)
		}
	})
}

// TestAnImpossibleKeyFailsOnlyItsCommandOfATransaction tries each command that writes, with the empty key in each place,
// and with values of each type in the other keys.
func TestAnImpossibleKeyFailsOnlyItsCommandOfATransaction(t *testing.T) {
	forms := formsOf(func(e *catalog.Entry) bool { return e.Has("write") })
	forms = append(forms, "blmove K K left right 1", "xadd K * f v", "xgroup create K g $ mkstream", "copy K K db 2")
	runScenario(t, fault{}, "", func(s *scenario) {
		c, random := s.dial(0), rand.New(rand.NewPCG(1, 2))
		for _, form := range forms {
			for emptyAt := range strings.Count(form, "K") {
				for _, value := range []string{"set k 1", "rpush k 1", "sadd k 1 2 3", "zadd k 1 1"} {
					position := -1
					command := fillForm(random, form, func() string {
						if position++; position == emptyAt {
							return `""`
						}
						return "k"
					})[0]
					replies := c.pipeline(s.t, []string{"multi", "del k", value, command, "echo done", "exec"})
					if results, _ := replies[5].([]any); len(results) != 4 {
						s.t.Fatalf("a transaction with %s and %s replies %v, want a result for each command", value, command, replies)
					}
				}
			}
		}
	})
}

func TestOnceAndWaitsSkipImpossibleKeys(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		c, pusher := s.dial(0), s.dial(1)
		for range 2 {
			if n := s.mustDo(c, `ONCE id 60 EVAL "return redis.call('incr', KEYS[2])" 2 "" n`); n != 1 {
				s.t.Errorf("the script under ONCE has counted to %v, want 1", n)
			}
			if n := s.mustDo(c, `ONCE id 60 DEL ""`); n != 0 {
				s.t.Errorf("DEL under ONCE replies %v, want 0", n)
			}
		}
		s.mustDo(c, `BLPOP "" 0.01`)
		if info := s.mustDo(c, "INFO clients"); !strings.Contains(fmt.Sprint(info), "blocked_clients:0") {
			s.t.Errorf("after its timeout, the client still counts as blocked: %v", info)
		}
		if err := c.send(`XREAD BLOCK 0 STREAMS "" events 5-5 0-0`); err != nil {
			s.t.Fatal(err)
		}
		time.Sleep(time.Second)
		s.mustDo(pusher, "XADD events 1-1 f v")
		if reply, err := c.receive(readTimeout); fmt.Sprint(reply) != "[[events [[1-1 [f v]]]]]" {
			s.t.Errorf("XREAD replies %v (%v), want the new entry", reply, err)
		}
	})
}

func TestScriptsAskAboutTheServerAsInRedis(t *testing.T) {
	checkAsRedis(t, dialogOf(`
		EVAL "return redis.call('pubsub', 'numsub', 'a', 'b')" 0
		EVAL_RO "return redis.call('PUBSUB', 'SHARDNUMSUB', 'a')" 1 k
		EVAL "return {redis.call('pubsub', 'channels'), redis.call('pubsub', 'numpat'), redis.call('pubsub', 'numsub')}" 0
		EVAL "return string.match(redis.call('info', 'server'), 'redis_version:(%d+.%d+)')" 0
		EVAL "return string.match(redis.call('info'), 'role:(%a+)')" 1 k
		EVAL "return string.match(redis.call('info', 'everything'), 'role:(%a+)')" 0
		EVAL "redis.setresp(3) return redis.call('info', 'cluster').verbatim_string.string" 0
		EVAL "return redis.call('lastsave') > 0 and redis.call('command', 'count') > 200" 0
		EVAL "return redis.call('command', 'getkeys', 'mset', 'a', 1, 'b', 2)" 0
		EVAL "return redis.call('command', 'info', 'get')[1][2]" 0
		EVAL "return redis.call('memory', 'purge')" 0
		EVAL "return redis.pcall('cluster', 'info')" 0
		EVAL "return redis.pcall('readonly')" 0
		EVAL "return redis.pcall('pubsub')" 0
		EVAL "return redis.pcall('pubsub', 'nothing')" 0
		EVAL "return redis.pcall('pubsub', 'numpat', 'x')" 0
		EVAL "return redis.pcall('sentinel', 'masters')" 0
		EVAL "return redis.pcall('client', 'id')" 0
		EVAL "return redis.pcall('config', 'get', 'save')" 0
		EVAL "return redis.pcall('subscribe', 'a')" 0
		EVAL "return redis.acl_check_cmd('info')" 0
		EVAL "redis.call('incr', KEYS[1]) pcall(redis.call, 'info') return redis.call('incr', KEYS[1])" 1 n
		MULTI
		INCR n
		EVAL "return redis.call('pubsub', 'numsub', redis.call('incr', KEYS[1]))" 1 n
		EXEC
		ACL SETUSER quiet on >secret ~* +@all -info -pubsub|numsub
		AUTH quiet secret
		EVAL "return redis.pcall('info')" 0
		EVAL "return redis.pcall('pubsub', 'numsub', 'a')" 0
		EVAL "return {redis.acl_check_cmd('info'), redis.call('pubsub', 'numpat')}" 0`, ""), false)
}

// TestScriptsMayCallWhatRedisAllows calls each command of the port that lacks the flag noscript.
func TestScriptsMayCallWhatRedisAllows(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		c := s.dial(0)
		for _, e := range catalog.All() {
			if e.AtLeader || e.Has("noscript") || e.Has("write") {
				continue
			}
			args := strings.Split(e.Name, "|")
			for !e.Takes(len(args)) {
				args = append(args, "1")
			}
			command := strings.Join(args, " ")
			_, directErr := c.do(command)
			_, err := c.do(`EVAL "return redis.call(unpack(ARGV))" 0`, command)
			if err != nil && directErr == nil {
				s.t.Errorf("%s works by itself, but not in a script: %v", command, err)
			}
		}
	})
}

// TestAScriptCountsTheSubscribersOfAllNodes has a script that removes the workers without a subscription, as Nchan does.
func TestAScriptCountsTheSubscribersOfAllNodes(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		const workers = 60
		c := s.dial(0)
		subscribers := []*conn{s.dial(0), s.dial(1), s.dial(2)}
		for i := range workers {
			s.mustDo(c, "SADD workers", fmt.Sprint("w", i))
			if i%2 == 0 {
				s.mustDo(subscribers[i%3], "SUBSCRIBE", fmt.Sprint("w", i))
			}
		}
		const prune = `EVAL "redis.call('incr', 'runs') for _, w in ipairs(redis.call('smembers', KEYS[1])) do ` +
			`if redis.call('pubsub', 'numsub', w)[2] == 0 then redis.call('srem', KEYS[1], w) end end ` +
			`return {redis.call('scard', KEYS[1]), redis.call('get', 'runs')}" 1 workers`
		if got, want := fmt.Sprint(s.mustDo(c, prune)), fmt.Sprint([]int{workers / 2, 1}); got != want {
			s.t.Errorf("the script replies %s, want %s: the subscribed workers, and one run with an effect", got, want)
		}
		_, err := c.do(`EVAL "for i = 1, 100 do redis.call('pubsub', 'channels', i) end" 0`)
		if err == nil || !strings.Contains(err.Error(), "asks too much") {
			s.t.Errorf("a script with a new question in each run ends with %v, want a refusal", err)
		}
	})
}

// TestScriptsMayUseRandomNames has scripts that run several times, and take names from random numbers or the time.
func TestScriptsMayUseRandomNames(t *testing.T) {
	checkAsRedis(t, dialogOf(`
		EVAL "return redis.call('pubsub', 'numsub', 'c' .. math.random(1000000))[2]" 0
		EVAL "return redis.call('pubsub', 'numsub', 'c' .. redis.call('time')[2])[2]" 0
		EVAL "for i = 1, 5 do redis.call('pubsub', 'channels', redis.call('time')[2] .. math.random()) end return 1" 0
		EVAL "for i = 1, 2000 do redis.call('sadd', KEYS[1], i) end" 1 set
		EVAL "return redis.call('pubsub', 'numsub', redis.call('spop', KEYS[1]))[2]" 1 set
		SCARD set
		EVAL "for i = 1, 40 do redis.call('incr', i .. ':' .. math.random(1000000)) end" 0
		DBSIZE`, ""), false)
}

// TestEachCallOfAScriptHasItsOwnRandomNumbers sends calls that share a frame or a transaction.
func TestEachCallOfAScriptHasItsOwnRandomNumbers(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		const calls = 20
		c := s.dial(0)
		for _, source := range []string{"", "redis.call('incr', KEYS[1])", "redis.call('pubsub', 'numpat')"} {
			commands := slices.Repeat([]string{`EVAL "` + source + ` return math.random() .. math.random()" 1 k`}, calls)
			transaction := c.pipeline(s.t, slices.Concat([]string{"MULTI"}, commands, []string{"EXEC"}))
			seen := make(map[string]bool)
			for _, r := range slices.Concat(transaction[calls+1].([]any), c.pipeline(s.t, commands), c.pipeline(s.t, commands)) {
				seen[fmt.Sprint(r)] = true
			}
			if len(seen) != 3*calls {
				s.t.Errorf("%d calls of %s have %d different replies", 3*calls, commands[0], len(seen))
			}
		}
	})
}

// TestUndeclaredKeysKeepTheirOrder sends pipelines in which scripts and plain commands use a key that the scripts do not
// declare. The keys vary, so that they are in the same shard, the same group or different groups.
func TestUndeclaredKeysKeepTheirOrder(t *testing.T) {
	const (
		get = `"return redis.call('get', redis.call('get', KEYS[1]))" 1 pointer`
		set = `EVAL "return redis.call('set', ARGV[1], ARGV[2])" 0 $k `
	)
	runScenario(t, fault{}, "", func(s *scenario) {
		c := s.dial(0)
		for _, row := range []struct{ pipeline, want string }{
			{"SET $k new; EVAL_RO " + get, "[OK new]"},
			{"SET $k new; EVAL " + get, "[OK new]"},
			{"EVAL_RO " + get + "; SET $k new", "[old OK]"},
			{"EVAL " + get + "; SET $k new", "[old OK]"},
			{set + "1; SET $k 2; GET $k", "[OK OK 2]"},
			{"GET $k; " + set + "1; GET $k", "[old OK 1]"},
			{set + "1; EVAL_RO " + get + "; " + set + "2", "[OK 1 OK]"},
			{"SET $k new; MULTI; EVAL_RO " + get + "; EXEC; DEL $k", "[OK OK QUEUED [new] 1]"},
			{set + "1; MULTI; GET $k; EXEC", "[OK OK QUEUED [1]]"},
			{"PUBLISH news 1; " + set + "1; GET $k", "[0 OK 1]"},
		} {
			for i := range 24 {
				key := fmt.Sprint("target", i)
				s.mustDo(c, "MSET pointer", key, key, "old")
				commands := strings.Split(strings.ReplaceAll(row.pipeline, "$k", key), "; ")
				if got := fmt.Sprint(c.pipeline(s.t, commands)); got != row.want {
					s.t.Errorf("%q replies %s, want %s", commands, got, row.want)
					break
				}
			}
		}
	})
}

// TestRoundTripsOfPipelinesOfScripts checks that the order of undeclared keys costs ordinary pipelines nothing.
func TestRoundTripsOfPipelinesOfScripts(t *testing.T) {
	const (
		copies, roundTripsMax = 200, 8

		limiter = `EVAL "local key = KEYS[1] if redis.call('incr', key) == 1 then redis.call('expire', key, 60) end" 1 `
		window  = `EVAL "return redis.call('incr', KEYS[1] .. ':' .. ARGV[1])" 1 `
		addJob  = `EVAL "redis.call('hset', ARGV[1] .. redis.call('incr', KEYS[1]), 'f', 1)" 1 {q}id {q}job:`
	)
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		l := newTripLab(t, c, 16 /* shards */, 0 /* local */)
		for _, pipeline := range []string{
			limiter + "user$i",
			limiter + "user$i; GET other$i; SET last$i 1",
			window + "{user$i} 7",
			"MULTI; " + window + "{user$i} 7; EXPIRE {user$i}:7 60; EXEC",
			addJob,
			addJob + "; GET {q}id; SET {q}last $i",
		} {
			var commands []string
			for i := range copies {
				commands = append(commands, strings.Split(strings.ReplaceAll(pipeline, "$i", fmt.Sprint(i)), "; ")...)
			}
			began := time.Now()
			l.redis.pipeline(t, commands)
			if got := time.Since(began) / zoneRoundTrip; got > roundTripsMax {
				t.Errorf("%d times %q: %d round trips", copies, pipeline, got)
			}
		}
	})
}

// proposedEntries returns how many log entries the leaders have proposed.
func (s *scenario) proposedEntries() (n int) {
	for i := range s.Nodes {
		n += int(s.Metric(i, "flotilla_entries_proposed_total"))
	}
	return n
}

func TestAScriptThatWritesNothingCostsNoLogEntry(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		const (
			calls = 100
			// otherEntriesMax allows for what the cluster logs by itself meanwhile.
			otherEntriesMax = calls / 10
			// lookUp is like the script of JuiceFS. Its second key is a field, whose value is the name of a key.
			lookUp   = `EVAL "return redis.call('get', redis.call('hget', KEYS[1], KEYS[2]))" 2 `
			getOrSet = `EVAL "return redis.call('get', KEYS[1]) or redis.call('set', KEYS[1], 1)" 1 `
		)
		tags, c := keyOfEachGroup(s.Cluster), s.dial(0)
		names := strings.NewReplacer("$a", tags[0], "$b", tags[1])
		s.mustDo(c, names.Replace("MSET $a 1 $b 2"))
		s.mustDo(c, getOrSet+"new")
		for i := range 1000 { // These directories have pages.
			s.mustDoAll(c, names.Replace(fmt.Sprint("HSET $a-dir name", i, " $b")), names.Replace(fmt.Sprint("HSET $b-dir name", i, " $a")))
		}
		s.mustDoAll(c, names.Replace("HSET $a-dir $a $b $b $b"), names.Replace("HSET $b-dir $a $a $b $a"), names.Replace("MSET $a-1 $b-2 $b-2 $a-3"))
		for _, call := range []string{
			`EVAL "return redis.call('get', KEYS[1])" 1 $a`,
			`EVAL "return redis.call('mget', KEYS[1], KEYS[2])" 2 $a $b`,
			`EVAL "return {redis.call('get', KEYS[1]), redis.call('get', ARGV[1])}" 1 $a $b`,
			`EVAL "return redis.call('get', ARGV[1])" 0 $b`,
			`EVAL "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])" 1 $a`,
			`EVAL "return redis.call('get', redis.call('get', redis.call('get', KEYS[1])))" 1 $a-1`,
			getOrSet + "new",
			lookUp + "$a-dir $a", lookUp + "$a-dir $b", lookUp + "$b-dir $a", lookUp + "$b-dir $b",
		} {
			before := s.proposedEntries()
			for range calls {
				s.mustDo(c, names.Replace(call))
			}
			if n := s.proposedEntries() - before; n > otherEntriesMax {
				s.t.Errorf("%d calls of %s took %d log entries", calls, call, n)
			}
		}
	})
}

// TestNoScriptCatchesTheEndOfItsTrial has a new script in each line, so each is tried as a read.
func TestNoScriptCatchesTheEndOfItsTrial(t *testing.T) {
	checkAsRedis(t, dialogOf(`
		EVAL "if KEYS then return redis.pcall('incr', KEYS[1]) end" 1 n
		EVAL "local ok, n = pcall(redis.call, 'incr', KEYS[1]) return ok and n or 'caught'" 1 n
		EVAL "return {xpcall(function() return redis.call('incr', KEYS[1]) end, function() return 'caught' end)}" 1 n
		EVAL "return {coroutine.resume(coroutine.create(function() return redis.call('incr', KEYS[1]) end))}" 1 n
		EVAL "return select(2, pcall(pcall, redis.pcall, 'incr', KEYS[1]))" 1 n
		EVAL "return {pcall(redis.call, 'publish', 'news', 'x')}" 0
		EVAL "return redis.error_reply('NOTAPPLIED the script must be sent as a write')" 1 n
		GET n`, ""), false)
}

// TestTrialsKeepTheOrderOfAConnection sends a pipeline in which scripts that only read, scripts that turn out to write, and
// plain commands use one counter. Some scripts also have a key in another group.
func TestTrialsKeepTheOrderOfAConnection(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		tags, c := keyOfEachGroup(s.Cluster), s.dial(0)
		random := rand.New(rand.NewPCG(1, 2))
		count := 0
		s.mustDo(c, "SET", tags[0], 0)
		for round := range 100 {
			var commands []string
			var want []any
			for range 1 + random.IntN(12) {
				// A script has few calls, because its writes would end its trials.
				script := fmt.Sprintf(`EVAL "if ARGV[1] then redis.call('incr', KEYS[1]) end return redis.call('get', KEYS[1]) -- %d" `, round)
				script += []string{"1 " + tags[0], "2 " + tags[0] + " " + tags[1]}[random.IntN(4)/3]
				switch random.IntN(8) {
				case 0, 1:
					count++
					commands, want = append(commands, script+" write"), append(want, count)
				case 2:
					count++
					commands, want = append(commands, "INCR "+tags[0]), append(want, count)
				case 3, 4:
					commands, want = append(commands, "GET "+tags[0]), append(want, count)
				default:
					commands, want = append(commands, script), append(want, count)
				}
			}
			got, err := c.doAll(commands...)
			if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
				s.t.Fatalf("%q\nreplies %v (%v), want %v", commands, got, err, want)
			}
		}
	})
}

// TestAScriptWritesAfterItsClientHasGone closes the connection while the script is still being tried as a read.
func TestAScriptWritesAfterItsClientHasGone(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		tags := keyOfEachGroup(s.Cluster)
		s.SetDelay(slowLink)
		for i := range nodes {
			c := s.dial(i)
			s.mustDo(c, "PING")
			// The node notices the end of the connection when it writes the reply to PING.
			source := fmt.Sprint("if redis.call('mget', KEYS[1], KEYS[2]) then redis.call('incr', KEYS[1]) end -- ", i)
			mustSucceed(s.t, c.send(fmt.Sprintf("PING\nEVAL %q 2 %s %s", source, tags[0], tags[1])))
			c.close()
			time.Sleep(readTimeout)
			if got := s.mustDo(s.dial(i), "GET", tags[0]); got != fmt.Sprint(i+1) {
				s.t.Fatalf("%d scripts have counted to %v", i+1, got)
			}
		}
	})
}

// TestAScriptThatWaitsRunsAfterItsClientHasGone closes the connection while a script waits for an earlier command.
func TestAScriptThatWaitsRunsAfterItsClientHasGone(t *testing.T) {
	runScenario(t, fault{}, "", func(s *scenario) {
		tags, c, gone := keyOfEachGroup(s.Cluster), s.dial(0), s.dial(0)
		s.mustDo(gone, "CLIENT REPLY ON")
		const add = `EVAL "redis.call('append', ARGV[1], 'b')" 1 `
		mustSucceed(s.t, gone.send(fmt.Sprintf("CLIENT REPLY OFF\nSET %[1]s a\n%[3]s%[2]s %[1]s\nAPPEND %[1]s c", tags[0], tags[1], add)))
		gone.close()
		time.Sleep(time.Second) // The time is virtual.
		if got := fmt.Sprint(s.mustDo(c, "GET", tags[0])); got != "abc" {
			s.t.Errorf("the value is %s, want abc", got)
		}
	})
}
