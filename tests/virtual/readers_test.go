package virtual

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestEveryReaderSeesAnAcknowledgedTransaction starts every kind of read as soon as an Update has returned. The links
// between nodes are slow, so the group that did not decide the transaction has not yet applied it.
func TestEveryReaderSeesAnAcknowledgedTransaction(t *testing.T) {
	runScenario(t, fault{delay: slowLink}, "", func(s *scenario) {
		kv, ctx, tags := s.Client(), s.t.Context(), keyOfEachGroup(s.Cluster)
		key, keyInDecidingGroup := "r"+tags[0], "r"+tags[1]
		var readers []func()
		add := func(name, want string, read func() (any, error)) {
			readers = append(readers, func() {
				if got, err := read(); err != nil || !strings.Contains(fmt.Sprint(got), want) {
					s.t.Errorf("%s returns %v (error %v), want %s", name, got, err, want)
				}
			})
		}
		value := fmt.Sprint([]byte("new"))
		add("Get", value, func() (any, error) { return kv.Get(ctx, key) })
		add("Get at a follower", value, func() (any, error) { return kv.Get(ctx, key, client.Follower()) })
		add("MultiGet", value, func() (any, error) { return kv.MultiGet(ctx, []string{key, tags[1]}) })
		add("Batch", value, func() (any, error) { return kv.Batch(ctx, client.GetOp(key), client.GetOp(tags[0])) })
		add("Txn", "{true", func() (any, error) { return kv.Txn().If(client.Exists(key)).Commit(ctx) })
		add("Count", "2", func() (any, error) { return kv.Count(ctx, client.Prefix("r")) })
		add("Mirror", key, func() (any, error) {
			m, err := kv.Mirror(ctx, "r")
			if err != nil {
				return nil, err
			}
			return m.Items(), m.Close()
		})
		for _, c := range []struct {
			want string
			args []any
		}{
			{"new", []any{"GET", key}},
			{"[new new]", []any{"MGET", key, keyInDecidingGroup}},
			{"2", []any{"EXISTS", key, keyInDecidingGroup}},
			{"string", []any{"TYPE", key}},
			{"ew", []any{"GETRANGE", key, 1, 2}},
			{"new", []any{"LCS", key, keyInDecidingGroup}},
			{"2", []any{"DBSIZE"}},
			{key, []any{"KEYS", "r*"}},
			{key, []any{"SCAN", 0, "COUNT", 1000}},
			{"new", []any{"EVAL", `"return redis.call('GET', KEYS[1])"`, 1, key}},
			{"new", []any{"EVAL", `"return redis.call('GET', ARGV[1])"`, 1, keyInDecidingGroup, key}},
			{"new", []any{"EVAL_RO", `"return redis.call('GET', ARGV[1])"`, 1, keyInDecidingGroup, key}},
			{key, []any{"EVAL", `"return redis.call('KEYS', 'r*')"`, 1, key}},
			{"2", []any{"EVAL_RO", `"return redis.call('DBSIZE')"`, 0}},
		} {
			conn := s.dial(s.LeaderOf(key))
			s.mustDo(conn, "PING")
			add(fmt.Sprint(c.args), c.want, func() (any, error) { return conn.do(c.args...) })
		}
		mustSucceed(s.t, kv.Update(ctx, func(tx *client.Tx) error {
			tx.Put(key, []byte("new"))
			tx.Put(keyInDecidingGroup, []byte("new"))
			return nil
		}))
		var reads sync.WaitGroup
		for _, read := range readers {
			reads.Go(read)
		}
		reads.Wait()
	})
}

// TestAMirrorKnowsItsAge checks Mirror.Age while nothing changes, while the mirror is cut off, and after it has
// reconnected.
func TestAMirrorKnowsItsAge(t *testing.T) {
	onOneNode(t, func(t *testing.T, c *nodetest.Cluster) {
		m, err := clientAt(t, c, "10.2.0.1", client.Options{}).Mirror(t.Context(), "config/")
		mustSucceed(t, err)
		checkCurrent := func() error {
			if age := m.Age(); age > ageMax {
				return fmt.Errorf("the age is %v, want at most %v", age, ageMax)
			}
			return nil
		}
		for range 2 * ageMax / callInterval {
			mustSucceed(t, checkCurrent())
			time.Sleep(callInterval)
		}
		cutOff(c, "10.2.0.1")
		time.Sleep(2*ageMax + callInterval)
		if age := m.Age(); age < 2*ageMax || m.Err() != nil {
			t.Errorf("a mirror that is cut off has the age %v and the error %v, want at least %v and no error", age, m.Err(), 2*ageMax)
		}
		c.Net.HealAll()
		wait.WithinPromise(t, recoveryMax, checkCurrent)
	})
}
