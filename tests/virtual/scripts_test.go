package virtual

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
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
