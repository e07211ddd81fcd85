package virtual

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

// scanAll runs a full SCAN, and rotates through conns from one step to the next.
func (s *scenario) scanAll(pattern string, conns ...*conn) (keys []any) {
	s.t.Helper()
	for step, cursor := 0, any("0"); step == 0 || cursor != "0"; step++ {
		page := s.must(conns[step%len(conns)], "SCAN", cursor, "COUNT 3 MATCH", pattern).([]any)
		cursor = page[0]
		keys = append(keys, page[1].([]any)...)
	}
	return keys
}

// TestRepliesOfAllNodesAddUp checks that each finder port reports only its node's share of the keys, as in Redis
// Cluster. It also checks that a scan at the Redis port can switch nodes between steps.
func TestRepliesOfAllNodesAddUp(t *testing.T) {
	const tags = 30
	runScenario(t, fault{}, "k", func(s *scenario) {
		s.waitAdvertised()
		var redisPorts, finders, listeners []*conn
		for i := range nodes {
			redisPorts = append(redisPorts, s.dial(i))
			finders = append(finders, s.sentinel(i))
			listeners = append(listeners, s.sentinel(i))
			s.must(listeners[i], "SUBSCRIBE __keyevent@0__:del")
		}
		owner := func(key any) int {
			slot := s.must(finders[0], "CLUSTER KEYSLOT", key).(int)
			for _, r := range s.must(finders[0], "CLUSTER SLOTS").([]any) {
				if r := r.([]any); slot >= r[0].(int) && slot <= r[1].(int) {
					return slices.IndexFunc(s.Nodes, func(n *cluster.Node) bool { return n.Host == r[2].([]any)[0] })
				}
			}
			return -1
		}
		keysByNode := make([][]any, nodes)
		for tag := range tags {
			key, pattern := fmt.Sprintf("{%d}:a", tag), fmt.Sprintf("{%d}:*", tag)
			s.must(redisPorts[0], "SET", key, 1)
			node := owner(key)
			keysByNode[node] = append(keysByNode[node], key)
			got := fmt.Sprint(s.scanAll(pattern, finders[node]), s.must(finders[node], "KEYS", pattern))
			if got != "["+key+"] ["+key+"]" {
				s.t.Errorf("the node with the slot of %s finds %s", key, got)
			}
		}
		if keys := s.scanAll("*", redisPorts...); !sameElements(keys, slices.Concat(keysByNode...)) {
			s.t.Errorf("a scan that changes nodes finds %v", keys)
		}

		time.Sleep(11 * time.Second) // INFO keyspace may be up to ten seconds stale
		dbsizeSum, infoSum, subscribers := 0, 0, 0
		for i, c := range finders {
			for _, keys := range [][]any{s.scanAll("*", c), s.must(c, "KEYS *").([]any)} {
				if !sameElements(keys, keysByNode[i]) {
					s.t.Errorf("%v lists %v, and has the slots of %v", c, keys, keysByNode[i])
				}
			}
			if key := s.must(c, "RANDOMKEY"); !slices.Contains(keysByNode[i], key) {
				s.t.Errorf("RANDOMKEY at %v is %v", c, key)
			}
			dbsizeSum += s.must(c, "DBSIZE").(int)
			subscribers += s.must(c, "PUBSUB NUMSUB __keyevent@0__:del").([]any)[1].(int)
			var n int
			_, line, _ := strings.Cut(s.must(c, "INFO keyspace").(string), "db0:keys=")
			fmt.Sscanf(line, "%d", &n)
			infoSum += n
		}
		if dbsizeSum != tags || infoSum != tags || subscribers != nodes {
			s.t.Errorf("the sums are %d for DBSIZE, %d for INFO and %d for NUMSUB", dbsizeSum, infoSum, subscribers)
		}
		if got := s.must(redisPorts[0], "PUBSUB NUMSUB __keyevent@0__:del").([]any)[1]; got != nodes {
			s.t.Errorf("NUMSUB at the Redis port is %v", got)
		}

		s.must(redisPorts[0], append([]any{"DEL"}, slices.Concat(keysByNode...)...)...)
		for i, c := range listeners {
			var notifiedKeys []any
			for message, err := c.receive(time.Second); err == nil; message, err = c.receive(time.Second) {
				notifiedKeys = append(notifiedKeys, message.([]any)[2])
			}
			if !sameElements(notifiedKeys, keysByNode[i]) {
				s.t.Errorf("%v notifies of %v, and has the slots of %v", c, notifiedKeys, keysByNode[i])
			}
		}
	})
}

func sameElements(a, b []any) bool {
	return len(a) == len(b) && !slices.ContainsFunc(b, func(e any) bool { return !slices.Contains(a, e) })
}

// TestAnnouncedAddressesAndMasterName checks that clients behind NAT get the advertised addresses, and that the
// master's name can be changed.
func TestAnnouncedAddressesAndMasterName(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Adjust = func(i int, o *node.Options) { o.RespAdvertise = []string{"outer.test:16379", "other.test"}[i] }
		c.Found(2, cluster.Shape{Shards: 2, Groups: 1, Replicas: 1})
		c.Set("master-name", "orders")
		time.Sleep(changeMax)
		s := &scenario{Cluster: c, t: t}
		finder := s.sentinel(1)
		slots := fmt.Sprint(s.must(finder, "CLUSTER SLOTS"))
		if !strings.Contains(slots, "outer.test 16381") || !strings.Contains(slots, "other.test 7004") {
			t.Errorf("the slots are %s", slots)
		}
		got := fmt.Sprint(s.must(finder, "SENTINEL get-master-addr-by-name orders"))
		if got != "[outer.test 16379]" && got != "[other.test 7002]" {
			t.Errorf("the master is %s", got)
		}
		if got := s.must(finder, "SENTINEL get-master-addr-by-name mymaster"); got != nil {
			t.Errorf("the old name gets %v", got)
		}
	})
}
