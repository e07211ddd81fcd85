package node

import (
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestScriptsAtAnyNode checks that EVALSHA finds scripts that were run or loaded at other
// nodes, even after a restart. Clients do not fall back to EVAL in a transaction, so the
// transaction would fail otherwise.
func TestScriptsAtAnyNode(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		clients := make([]*redis.Client, len(nodes))
		for i, n := range nodes {
			clients[i] = n.redis()
		}
		loadedSHA := clients[0].ScriptLoad(t.Context(), "return redis.call('incr', KEYS[1])").Val()
		evaluatedScript := redis.NewScript("return redis.call('decr', KEYS[1])")
		if err := evaluatedScript.Eval(t.Context(), clients[0], []string{"k"}).Err(); err != nil {
			t.Fatal(err)
		}
		runBoth := func(c *redis.Client) {
			t.Helper()
			_, err := c.TxPipelined(t.Context(), func(p redis.Pipeliner) error {
				p.EvalSha(t.Context(), loadedSHA, []string{"k"})
				p.EvalSha(t.Context(), evaluatedScript.Hash(), []string{"k"})
				return nil
			})
			if err != nil {
				t.Error(err)
			}
		}
		runBoth(clients[1])
		nodes[2].stop()
		nodes[2] = cl.start(2)
		cl.WaitReady(2)
		runBoth(nodes[2].redis())
		if got := clients[0].Get(t.Context(), "k").Val(); got != "-1" {
			t.Errorf("the scripts counted %s, want -1", got)
		}
		clients[1].ScriptFlush(t.Context())
		if exists := clients[0].ScriptExists(t.Context(), loadedSHA, evaluatedScript.Hash()).Val(); exists[0] || exists[1] {
			t.Errorf("after SCRIPT FLUSH, scripts are there: %v", exists)
		}
	})
}

// TestReceiversInScripts checks that PUBLISH returns the number of receivers in scripts and
// transactions too.
func TestReceiversInScripts(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		for _, n := range nodes {
			s := n.redis().Subscribe(t.Context(), "news")
			if _, err := s.Receive(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		c := nodes[0].redis()
		wait.For(t, "all subscribers are counted", func() bool { return c.Publish(t.Context(), "news", "1").Val() == 3 })
		const script = "redis.call('publish', 'news', 'x') if redis.call('publish', KEYS[1], 'y') < 3 then return 'nobody' end return redis.call('publish', 'other', 'z')"
		if got, err := c.Eval(t.Context(), script, []string{"news"}).Result(); got != int64(0) {
			t.Errorf("the script replied %v (%v), want 0", got, err)
		}
		replies, err := c.TxPipelined(t.Context(), func(p redis.Pipeliner) error {
			// This command makes the transaction run at the leader.
			p.HSet(t.Context(), "h", "f", "v")
			p.Publish(t.Context(), "news", "x")
			p.Eval(t.Context(), "return redis.call('publish', 'news', 'y')", nil)
			p.Publish(t.Context(), "other", "z")
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range []int64{1, 3, 3, 0} {
			got, _ := replies[i].(*redis.IntCmd)
			if i == 2 {
				n, _ := replies[i].(*redis.Cmd).Int64()
				got = redis.NewIntResult(n, nil)
			}
			if got.Val() != want {
				t.Errorf("command %d of the transaction replied %d, want %d", i, got.Val(), want)
			}
		}
	})
}
