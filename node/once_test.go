package node

import (
	"fmt"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// replyTo returns the reply to a command, or its error. Underscores in a word stand for
// spaces.
func replyTo(t *testing.T, c *redis.Conn, command string) string {
	var args []any
	for _, word := range strings.Fields(command) {
		args = append(args, strings.ReplaceAll(word, "_", " "))
	}
	cmd := redis.NewCmd(t.Context(), args...)
	if err := c.Process(t.Context(), cmd); err != nil {
		return err.Error()
	}
	return fmt.Sprint(cmd.Val())
}

func TestOnce(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		var conns []*redis.Conn
		for _, n := range nodes {
			conns = append(conns, n.redis().Conn())
		}
		// expectAtEachNode sends the same commands, which are separated by semicolons, to each node.
		// The last reply must begin with want.
		expectAtEachNode := func(commands, want string) {
			t.Helper()
			for i, c := range conns {
				got := ""
				for command := range strings.SplitSeq(commands, ";") {
					got = replyTo(t, c, command)
				}
				if !strings.HasPrefix(got, want) {
					t.Errorf("%.100s at node %d: %.200s, want %s", commands, i+1, got, want)
				}
			}
		}
		// These keys cover all groups.
		var keys []string
		for i := range 20 {
			keys = append(keys, fmt.Sprint("k", i))
		}
		const script = "return_redis.call('incr',KEYS[1])"
		sha := redis.NewScript(strings.ReplaceAll(script, "_", " ")).Hash()
		for _, test := range [][2]string{
			{"once a 60 incr n", "1"},
			{"ONCE a 99 INCR n", "1"},
			{"once b 60 incr n", "2"},
			{"once a 60 incr other", "1"},
			{"once a 60 incrby n 1", "UNSUPPORTED the ID of ONCE was used for another command"},
			{"select 5; once a 60 incr n; select 0; get n", "2"},
			{"once c 60 set lock me nx", "OK"},
			{"once d 60 set lock you nx", "redis: nil"},
			{"del lock; once d 60 set lock you nx", "redis: nil"},
			{"once e 60 lpush n x", "WRONGTYPE"},
			{"once e 60 incr n", "3"},
			{"once e 60 get n", "3"},
			{"once f 60 mset " + strings.Join(keys, " 1 ") + " 1; once g 60 del " + strings.Join(keys, " "), "20"},
			{"exists " + strings.Join(keys, " "), "0"},
			{"multi; once h 60 incr " + strings.Join(keys, "; once h 60 incr ") + "; exec", "[" + strings.Repeat("1 ", 19) + "1]"},
			{"multi; select 6; once i 60 incr n; select 0; once i 60 incr n; exec", "[OK 1 OK 4]"},
			{"once j 60 eval " + script + " 1 n", "5"},
			{"once j 60 evalsha " + sha + " 1 n", "5"},
			{"once k 60 eval redis.call('incr',KEYS[1])_error('late') 1 n; get n", "6"},
			{"once l 60 rpush q x y; once m 60 blpop none q 0", "[q x]"},
			{"once n 60 blpop late 0.05", "redis: nil"},
			{"once o 60 rpush late x; once n 60 blpop late 0.05", "redis: nil"},
			{"multi; once t 60 rename src n; once u 60 set src v; exec; getdel src; get n", "6"},
			{"once p 60 rpush large " + strings.Repeat("x", 65<<10) + "; once q 60 lpop large", "UNSUPPORTED invalid request: ONCE keeps replies of up to 64 KiB"},
			{"llen large", "1"},
			{"once r 60 set " + strings.Repeat("k", 32_000) + " v", "UNSUPPORTED invalid request: the name of the first key is too long"},
			{"once r 0 incr n", "UNSUPPORTED ONCE keeps a reply for 1 to 604800 seconds"},
			{"once " + strings.Repeat("r", 129) + " 60 incr n", "UNSUPPORTED the ID of ONCE has"},
			{"once r 60 incr", "ERR wrong number of arguments for 'incr'"},
			{"once r 60 nothing", "ERR unknown command 'nothing'"},
			{"once r 60 flushall", "UNSUPPORTED ONCE needs a command that names a key"},
			{"once r 60 eval return_1 0", "UNSUPPORTED ONCE needs a command that names a key"},
			{"once r 60 eval return_1 9 n", "ERR Number of keys can't be greater"},
			{"once r 60 publish c m", "UNSUPPORTED 'publish' cannot follow ONCE"},
			{"once r 60 once r 60 incr n", "UNSUPPORTED 'once' cannot follow ONCE"},
			{"multi; once r 60 exec; exec", "EXECABORT"},
			{"command getkeys once r 60 mset a 1 b 2", "[a b]"},
			{"dbsize", "25"},
			{"select 5; keys *", "[n]"},
			{"flushdb; once a 60 incr n; exists n", "1"},
			{"select 0; once a 60 incr n; get n", "6"},
			{"select 7; once a 60 incr alone; del alone; select 0; flushdb; select 7; once a 60 incr alone; exists alone", "0"},
			{"select 0", "OK"},
		} {
			expectAtEachNode(test[0], test[1])
		}

		// The receipt is what ONCE stores of a command: its reply and a digest of its arguments.
		expectAtEachNode("once short 1 incr fresh; del fresh; exists fresh", "0")
		wait.For(t, "the receipt expires", func() bool { return replyTo(t, conns[0], "once short 1 decr fresh") == "-1" })

		// startBlocking sends a blocking command to some nodes, and returns a channel for their replies.
		startBlocking := func(command string, nodeIndexes ...int) chan string {
			replies := make(chan string, len(nodeIndexes))
			for _, i := range nodeIndexes {
				go func() { replies <- replyTo(t, conns[i], command) }()
				c := nodes[i].redis()
				wait.For(t, "the client waits", func() bool { return strings.Contains(c.Info(t.Context(), "clients").Val(), "blocked_clients:1") })
			}
			return replies
		}
		for i, jobs := range []string{"1", "1 2 3"} {
			replies := startBlocking(fmt.Sprintf("once w%d 60 blpop first jobs 0", i), 0, 1)
			replyTo(t, conns[2], "rpush jobs "+jobs)
			if a, b, remaining := <-replies, <-replies, replyTo(t, conns[2], "llen jobs"); a != "[jobs 1]" || b != a || remaining != fmt.Sprint(2*i) {
				t.Errorf("the same command at two nodes got %s and %s, and %s of the jobs %s are left", a, b, remaining, jobs)
			}
		}
		id := replyTo(t, conns[0], "client id")
		replies := startBlocking("once x 60 blpop empty 0", 0)
		other := nodes[0].redis()
		wait.For(t, "the wait ends", func() bool { return other.Do(t.Context(), "client", "unblock", id).Val() == int64(1) })
		if got := <-replies; got != "redis: nil" {
			t.Errorf("after CLIENT UNBLOCK: got %s, want nil", got)
		}
		expectAtEachNode("rpush empty x; once x 60 blpop empty 0", "redis: nil")
	})
}
