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
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// scanAll runs a full SCAN, and rotates through conns from one step to the next.
func (s *scenario) scanAll(pattern string, conns ...*conn) (keys []any) {
	s.t.Helper()
	for step, cursor := 0, any("0"); step == 0 || cursor != "0"; step++ {
		page := s.mustDo(conns[step%len(conns)], "SCAN", cursor, "COUNT 3 MATCH", pattern).([]any)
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
			finders = append(finders, s.finderConn(i))
			listeners = append(listeners, s.finderConn(i))
			s.mustDo(listeners[i], "SUBSCRIBE __keyevent@0__:del")
		}
		ownerOf := func(key any) int {
			slot := s.mustDo(finders[0], "CLUSTER KEYSLOT", key).(int)
			for _, r := range s.mustDo(finders[0], "CLUSTER SLOTS").([]any) {
				if r := r.([]any); slot >= r[0].(int) && slot <= r[1].(int) {
					return slices.IndexFunc(s.Nodes, func(n *cluster.Node) bool { return n.Host == r[2].([]any)[0] })
				}
			}
			return -1
		}
		keysByNode := make([][]any, nodes)
		for tag := range tags {
			key, pattern := fmt.Sprintf("{%d-tag}:a", tag), fmt.Sprintf("{%d-tag}:*", tag)
			s.mustDo(redisPorts[0], "SET", key, 1)
			node := ownerOf(key)
			keysByNode[node] = append(keysByNode[node], key)
			got := fmt.Sprint(s.scanAll(pattern, finders[node]), s.mustDo(finders[node], "KEYS", pattern))
			if got != "["+key+"] ["+key+"]" {
				s.t.Errorf("at the node that has the slot of %s, SCAN and KEYS return %s, want that key from each", key, got)
			}
		}
		if keys := s.scanAll("*", redisPorts...); !sameElements(keys, slices.Concat(keysByNode...)) {
			s.t.Errorf("a scan that switches nodes between steps returns %v, want all keys", keys)
		}

		time.Sleep(11 * time.Second) // INFO keyspace may be up to ten seconds stale
		dbsizeSum, infoSum, subscribers := 0, 0, 0
		for i, c := range finders {
			scanned := s.scanAll("*", c)
			if cluster.ShardingOf(s.Map()).Hash == shardmap.Slots {
				// SCAN repeats the keys of slots that a node has lost in the last ten minutes, and these move with leaders.
				scanned = slices.DeleteFunc(scanned, func(key any) bool { return !slices.Contains(keysByNode[i], key) })
			}
			for _, keys := range [][]any{scanned, s.mustDo(c, "KEYS *").([]any)} {
				if !sameElements(keys, keysByNode[i]) {
					s.t.Errorf("%v lists the keys %v, want those of its slots: %v", c, keys, keysByNode[i])
				}
			}
			// With the hash slots, a node that leads no group has no keys.
			if key := s.mustDo(c, "RANDOMKEY"); len(keysByNode[i]) > 0 && !slices.Contains(keysByNode[i], key) {
				s.t.Errorf("RANDOMKEY at %v returns %v, want a key of that node's slots", c, key)
			}
			dbsizeSum += s.mustDo(c, "DBSIZE").(int)
			subscribers += s.mustDo(c, "PUBSUB NUMSUB __keyevent@0__:del").([]any)[1].(int)
			var n int
			_, line, _ := strings.Cut(s.mustDo(c, "INFO keyspace").(string), "db0:keys=")
			fmt.Sscanf(line, "%d", &n)
			infoSum += n
		}
		if dbsizeSum != tags || infoSum != tags || subscribers != nodes {
			s.t.Errorf("the sums are %d for DBSIZE, %d for INFO and %d for NUMSUB, want %d, %d and %d",
				dbsizeSum, infoSum, subscribers, tags, tags, nodes)
		}
		if got := s.mustDo(redisPorts[0], "PUBSUB NUMSUB __keyevent@0__:del").([]any)[1]; got != nodes {
			s.t.Errorf("NUMSUB at the Redis port is %v, want %d", got, nodes)
		}

		s.mustDo(redisPorts[0], append([]any{"DEL"}, slices.Concat(keysByNode...)...)...)
		for i, c := range listeners {
			var notifiedKeys []any
			for message, err := c.receive(time.Second); err == nil; message, err = c.receive(time.Second) {
				notifiedKeys = append(notifiedKeys, message.([]any)[2])
			}
			if !sameElements(notifiedKeys, keysByNode[i]) {
				s.t.Errorf("%v sends notifications for the keys %v, want those of its slots: %v", c, notifiedKeys, keysByNode[i])
			}
		}
	})
}

// TestAScanOfAllNodesMissesNoKeyIfANodeReturns scans the nodes that a client knows, one after the other.
func TestAScanOfAllNodesMissesNoKeyIfANodeReturns(t *testing.T) {
	runScenario(t, fault{}, "k", func(s *scenario) {
		const keys = 60
		s.waitAdvertised()
		first, second := s.finderConn(0), s.finderConn(1)
		for k := range keys {
			s.mustDo(connTo(s.Cluster, 0), "SET", k, 1)
		}
		s.Kill(2)
		time.Sleep(5 * time.Second)
		scanned := s.scanAll("*", first)
		s.Start(2)
		s.WaitReady(2)
		s.waitAdvertised()
		scanned = append(scanned, s.scanAll("*", second)...)
		for k := range keys {
			if !slices.Contains(scanned, any(fmt.Sprint(k))) {
				t.Errorf("the scans have missed the key %d", k)
			}
		}
	})
}

// TestSizesAddUpAfterARestart checks the sum of DBSIZE over the nodes that each node lists, while the others still send
// no clients to a node that has restarted. They have either seen it fail, or have restarted themselves since.
func TestSizesAddUpAfterARestart(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const keys = 30
		c.Bootstrap(3, cluster.Shape{Groups: 3})
		s := &scenario{Cluster: c, t: t}
		for k := range keys {
			s.mustDo(connTo(c, 0), "SET", k, 1)
		}
		checkSums := func(when string, wantListed int) {
			t.Helper()
			for i := range c.Nodes {
				sum, listed := 0, s.mustDo(s.finderConn(i), "CLUSTER SHARDS").([]any)
				for j, n := range c.Nodes {
					if strings.Contains(fmt.Sprint(listed), n.Host) {
						sum += s.mustDo(s.finderConn(j), "DBSIZE").(int)
					}
				}
				if sum != keys || len(listed) != wantListed {
					t.Errorf("%s, n%d lists %d nodes with %d keys, want %d with %d", when, i+1, len(listed), sum, wantListed, keys)
				}
			}
		}
		start := func(nodes ...int) {
			for _, i := range nodes {
				c.Start(i)
			}
			time.Sleep(3 * time.Second)
		}
		killAll := func() {
			for i := range c.Nodes {
				c.Kill(i)
			}
		}
		time.Sleep(12 * time.Second)
		c.Kill(2)
		time.Sleep(time.Second)
		start(2)
		checkSums("after a restart", 2)
		time.Sleep(8 * time.Second)
		checkSums("ten seconds later", 3)

		killAll()
		start(0, 1, 2)
		checkSums("after a restart of all nodes", 3)

		killAll()
		start(0, 1)
		time.Sleep(10 * time.Second)
		start(2)
		checkSums("after a late start", 2)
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
		c.Bootstrap(2, cluster.Shape{Shards: 2, Groups: 1, Replicas: 1, Hash: "xxhash"})
		c.SetSetting("master-name", "orders")
		time.Sleep(changeMax)
		s := &scenario{Cluster: c, t: t}
		finder := s.finderConn(1)
		slots := fmt.Sprint(s.mustDo(finder, "CLUSTER SLOTS"))
		// CLUSTER SLOTS names the finder ports, whose numbers are two above those of the Redis ports.
		if !strings.Contains(slots, "outer.test 16381") || !strings.Contains(slots, "other.test 7004") {
			t.Errorf("CLUSTER SLOTS returns %s, want the advertised addresses", slots)
		}
		got := fmt.Sprint(s.mustDo(finder, "SENTINEL get-master-addr-by-name orders"))
		if got != "[outer.test 16379]" && got != "[other.test 7002]" {
			t.Errorf("the master's address is %s, want an advertised one", got)
		}
		if got := s.mustDo(finder, "SENTINEL get-master-addr-by-name mymaster"); got != nil {
			t.Errorf("the master's old name resolves to %v, want nil", got)
		}
	})
}
