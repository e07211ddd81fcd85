package resp

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// threeNodes is a model whose map has three nodes. The server under test is node 1.
type threeNodes struct {
	*model
	// silent[id] is true if the node with that ID does not respond.
	silent [4]atomic.Bool
}

func (c *threeNodes) Map() *shardmap.Map {
	m := new(*c.model.Map()) // The model shares its map.
	for id := raft.NodeID(1); id <= 3; id++ {
		m.Nodes = append(m.Nodes, shardmap.Node{ID: id, RespAddr: fmt.Sprintf("n%d:7002", id)})
	}
	return m
}

func (c *threeNodes) Self() raft.NodeID          { return 1 }
func (c *threeNodes) Serves(id raft.NodeID) bool { return !c.silent[id].Load() }
func (c *threeNodes) Hangs(id raft.NodeID) bool  { return c.silent[id].Load() }
func (c *threeNodes) Alone() bool                { return c.silent[2].Load() && c.silent[3].Load() }

// startFinder returns the addresses of the Redis port and the finder port.
func startFinder(t *testing.T) (nodes *threeNodes, redis, finder string) {
	nodes = &threeNodes{model: newModel(16, 4)}
	t.Cleanup(nodes.close)
	redis, finder = serveFinder(t, nodes, nil)
	return nodes, redis, finder
}

type backendWithPeers interface {
	Backend
	Peers
}

func serveFinder(t *testing.T, nodes backendWithPeers, adjust func(*Options)) (redis, finder string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	t.Cleanup(func() {
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	s := start(t, nodes, adjust)
	go func() { served <- s.ServeFinder(listener, nodes) }()
	return s.Addr().String(), listener.Addr().String()
}

func TestOnlyTheFinderPortIsAClusterAndASentinel(t *testing.T) {
	_, redisAddr, finderAddr := startFinder(t)
	redis, finder := dial(t, redisAddr), dial(t, finderAddr)
	for _, test := range []struct{ command, redis, finder string }{
		{"info", "redis_mode:standalone", "redis_mode:cluster"},
		{"info cluster", "cluster_enabled:0", "cluster_enabled:1"},
		{"hello", "standalone", "cluster"},
		{"hello", bulkOf("7.4.0"), bulkOf("7.4.0")},
		{"config get databases", bulkOf("16"), bulkOf("1")},
		{"cluster slots", "-ERR This instance has cluster support disabled\r\n", ":0\r\n:5461\r\n*4\r\n" + bulkOf("n1") + ":7004"},
		{"cluster nodes", "-ERR This instance has cluster support disabled (Cluster clients need the finder port, n1:7004)", " n1:7004@0 myself,master - 0 0 1 connected 0-5461\n"},
		{"cluster shards", "-ERR", bulkOf("slots") + "*2\r\n:10923\r\n:16383\r\n"},
		{"cluster INFO", "-ERR This instance has cluster support disabled\r\n", "cluster_state:ok"},
		{"readonly", "-ERR", "+OK"},
		{"sentinel masters", "-ERR unknown command 'sentinel', with args beginning with: 'masters' (Sentinel clients need the finder port, n1:7004)", bulkOf("name") + bulkOf("mymaster")},
		{"sentinel sentinels mymaster", "-ERR", bulkOf("n3") + bulkOf("port") + bulkOf("7004")},
		{"sentinel get-master-addr-by-name mymaster", "-ERR", bulkOf("7002")},
		{"sentinel get-master-addr-by-name other", "-ERR", "*-1\r\n"},
		{"sentinel master other", "-ERR", "-ERR No such master"},
		{"sentinel master", "-ERR", "-ERR wrong number of arguments"},
		{"command info sentinel", "*1\r\n$-1", "sentinel|masters"},
		{"mset a 1 b 2", "+OK", "+OK"},
	} {
		for c, want := range map[*rawClient]string{redis: test.redis, finder: test.finder} {
			if got := c.do(strings.Fields(test.command)...); !strings.Contains(got, want) {
				t.Errorf("%s: %.300q, want %q in it", test.command, got, want)
			}
		}
	}
}

// TestTheFinderPortReportsItsShareOfKeys checks which keys a node lists.
func TestTheFinderPortReportsItsShareOfKeys(t *testing.T) {
	nodes := &threeNodes{model: newModel(16, 4)}
	t.Cleanup(nodes.close)
	redisAddr, finderAddr := serveFinder(t, nodes, nil)
	redis, finder := dial(t, redisAddr), dial(t, finderAddr)
	keys := make([]string, 40)
	for i := range keys {
		keys[i] = fmt.Sprintf("{%d}key", i)
		redis.expect("+OK\r\n", "set", keys[i], "v")
	}
	check := func(pattern, key string, want bool) {
		for _, command := range []string{"keys ", "scan 0 count 1000 match "} {
			if got := finder.do(strings.Fields(command + pattern)...); strings.Contains(got, key) != want {
				t.Errorf("%s%s lists %s: %v, want %v", command, pattern, key, !want, want)
			}
		}
	}
	shardShareCount := 0
	for _, key := range keys {
		inShards := shardmap.Shard([]byte(key), 16) < 16/3
		inSlots := hashslot.Slot([]byte(key)) <= hashslot.Count/3
		if inShards {
			shardShareCount++
		}
		check("*", key, inSlots)
		check("{*}key", key, inSlots)
		check(key+"*", key, inSlots)
	}
	finder.expect(fmt.Sprintf(":%d\r\n", shardShareCount), "dbsize")
	finder.expect("+OK\r\n", "flushall")
	redis.expect(":0\r\n", "dbsize")
}

func TestAScanMissesNoKeysIfSlotsMove(t *testing.T) {
	nodes := &threeNodes{model: newModel(16, 4)}
	t.Cleanup(nodes.close)
	_, addr := serveFinder(t, nodes, nil)
	c, listener := dial(t, addr), dial(t, addr)
	tag := "{0}"
	for i := 1; hashslot.Slot([]byte(tag)) >= hashslot.Count/9; i++ {
		// Find a tag in the slots that this node never reassigns.
		tag = fmt.Sprintf("{%d}", i)
	}
	var keys []string
	for i := range 20 {
		keys = append(keys, fmt.Sprint("key", i), fmt.Sprint(tag, i))
	}
	for _, key := range keys {
		c.expect("+OK\r\n", "set", key, "v")
	}
	// begin reads the first page of a scan. The function that it returns reads the rest, and returns all replies.
	begin := func(pattern string) func() string {
		replies := c.do("scan", "0", "match", pattern)
		return func() string {
			for page := replies; strings.Fields(page)[2] != "0"; replies += page {
				page = c.do("scan", strings.Fields(page)[2], "match", pattern)
			}
			return replies
		}
	}
	finishAll, finishTag := begin("*"), begin(tag+"*")
	listener.do("subscribe", "+sdown")
	// Node 3 is the master for 127.0.0.1, so the listener is notified of the new topology.
	nodes.silent[3].Store(true)
	listener.reply()
	got := finishAll()
	if missed := slices.DeleteFunc(keys, func(key string) bool { return strings.Contains(got, bulkOf(key)) }); len(missed) > 0 {
		t.Errorf("the scan has missed %v", missed)
	}
	if n := strings.Count(finishTag(), tag); n != 20 {
		t.Errorf("the scan of a slot that has not moved returned %d keys, want 20", n)
	}
}

// TestALostNode lets the node fail that Sentinel names as the master. The finder port must announce the new master, and
// begin a redirect only with commands outside transactions whose keys share a hash slot.
func TestALostNode(t *testing.T) {
	nodes, redisAddr, finderAddr := startFinder(t)
	redisPortClient, listener, c := dial(t, redisAddr), dial(t, finderAddr), dial(t, finderAddr)
	redisPortClient.do("psubscribe", "*")
	listener.do("subscribe", "+switch-master")
	sdownListener := dial(t, finderAddr)
	sdownListener.do("psubscribe", "[-+]sdown")
	master := func() int {
		host := strings.Fields(c.do("sentinel", "get-master-addr-by-name", "mymaster"))[2]
		id, _ := strconv.Atoi(strings.TrimPrefix(host, "n"))
		return id
	}
	oldMaster := master()
	nodes.silent[oldMaster].Store(true)
	got := listener.reply()
	newMaster := master()
	if newMaster == oldMaster {
		t.Errorf("node %d is still the master after it has failed", oldMaster)
	}
	if want := bulkOf(fmt.Sprintf("mymaster n%d 7002 n%d 7002", oldMaster, newMaster)); !strings.HasSuffix(got, want) {
		t.Errorf("the subscriber got %q, want %q", got, want)
	}
	if got, want := sdownListener.reply(), bulkOf(fmt.Sprintf("master mymaster n%d 7002", oldMaster)); !strings.HasSuffix(got, want) {
		t.Errorf("the subscriber of +sdown got %q, want %q", got, want)
	}
	c.expect(array(fmt.Sprint("n", newMaster), "7002"), "sentinel", "get-master-addr-by-name", "mymaster")
	redisPortClient.expect(array("pong", ""), "ping")

	movedKey := ""
	for i := 0; movedKey == "" && i < 1000; i++ {
		if key := fmt.Sprint(i); strings.HasPrefix(c.do("get", key), "-MOVED ") {
			movedKey = key
		}
	}
	c = dial(t, finderAddr)
	c.expect("*2\r\n$-1\r\n$-1\r\n", "mget", movedKey, "other")
	c.do("multi")
	c.do("set", movedKey, "v")
	c.expect("*1\r\n+OK\r\n", "exec")
	dial(t, redisAddr).expect(bulkOf("v"), "get", movedKey)
}
