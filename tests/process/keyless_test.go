//go:build process && long

package process

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// ownID is a placeholder for the ID of the node that receives the command.
const ownID = "OWN-ID"

// keylessArguments has the arguments for commands that need particular ones. Any other required argument is "1".
var keylessArguments = map[string]string{
	"keys": "*", "scan": "0 count 1000", "echo": "x", "select": "0", "swapdb": "0 1", "wait": "0 1", "auth": "x y",
	"bgsave": "schedule", "publish": "nobody x", "subscribe": "x", "psubscribe": "x",
	"pubsub|numsub": "news", "pubsub|shardnumsub": "shard",
	"script|load": "return", "script|exists": "0", "script|debug": "no",
	"acl|setuser": "app", "acl|deluser": "nobody", "acl|getuser": "default", "acl|dryrun": "default ping",
	"client|caching": "yes", "client|kill": "id 99999", "client|no-evict": "off", "client|reply": "on",
	"client|setname": "x", "client|tracking": "off", "client|unblock": "99999",
	"cluster|keyslot": "x", "config|get": "maxmemory", "config|set": "slowlog-max-len 128",
	"command|docs": "get", "command|getkeys": "get x", "command|getkeysandflags": "get x",
	"latency|history": "command", "cluster|replicas": ownID, "cluster|slaves": ownID,
}

// keylessRefused lists the commands that a Redis Cluster supports but the finder port refuses.
var keylessRefused = strings.Fields(`
	cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|countkeysinslot
	cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|getkeysinslot
	cluster|links cluster|meet cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch
	cluster|setslot function|delete function|dump function|kill function|load function|restore function|stats
	module|load module|loadex module|unload failover psync replconf replicaof shutdown slaveof sync`)

// keylessNotInRedis lists the commands that Redis Cluster 7.0 lacks. A command's name also covers its subcommands.
var keylessNotInRedis = strings.Fields("sentinel flotilla once client|setinfo client|no-touch")

// TestKeylessCommandsAsInRedisCluster sends every keyless command to all masters of a Redis Cluster and to all finder
// ports. Counts must have the same sum, lists the same union, and other replies the same type.
func TestKeylessCommandsAsInRedisCluster(t *testing.T) {
	redisAddrs, finderAddrs := startRedisCluster(t), startFinders(t)
	fillCluster(t, redisAddrs)
	fillCluster(t, finderAddrs)
	var entries, lastEntries []*catalog.Entry
	for _, e := range catalog.All() {
		family, _, _ := strings.Cut(e.Name, "|")
		switch {
		case len(e.Specs) > 0 || len(e.Subs) > 0: // The command has keys, or only groups subcommands.
		case slices.Contains(keylessNotInRedis, family) || slices.Contains(keylessNotInRedis, e.Name):
		case strings.HasPrefix(e.Name, "flush") || e.Name == "bgsave": // these would affect other commands, so they run last
			lastEntries = append(lastEntries, e)
		default:
			entries = append(entries, e)
		}
	}
	for _, e := range append(entries, lastEntries...) {
		words := append(strings.Split(e.Name, "|"), strings.Fields(keylessArguments[e.Name])...)
		for len(words) < max(e.Arity, -e.Arity) {
			words = append(words, "1")
		}
		got := askMasters(t, finderAddrs, words)
		if slices.Contains(keylessRefused, e.Name) { // not sent to Redis, because some would break its cluster
			if !strings.HasPrefix(combineReplies("", got), "error") {
				t.Errorf("%s is not refused: %.200s", e.Name, fmt.Sprint(got))
			}
			continue
		}
		if want := askMasters(t, redisAddrs, words); combineReplies(e.Name, got) != combineReplies(e.Name, want) {
			t.Errorf("%s: the nodes replied %.300s, but the Redis masters replied %.300s", words, fmt.Sprint(got), fmt.Sprint(want))
		}
	}
}

// fillCluster writes keys, and subscribes at each node.
func fillCluster(t *testing.T, addrs []string) {
	ctx := t.Context()
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs})
	t.Cleanup(func() { client.Close() })
	for i := range 60 {
		if err := client.Set(ctx, fmt.Sprintf("{%d}key", i), "v", 0).Err(); err != nil {
			t.Fatal(err)
		}
	}
	subscriptions := []*redis.PubSub{client.SSubscribe(ctx, "shard")}
	for i, addr := range addrs {
		node := redis.NewClient(&redis.Options{Addr: addr})
		t.Cleanup(func() { node.Close() })
		subscriptions = append(subscriptions, node.Subscribe(ctx, "news"), node.PSubscribe(ctx, fmt.Sprint("own", i)))
	}
	for _, s := range subscriptions {
		t.Cleanup(func() { s.Close() })
		if _, err := s.Receive(ctx); err != nil {
			t.Fatal(err)
		}
	}
}

// askMasters sends a command to each node on a new connection. It returns error replies as values.
func askMasters(t *testing.T, addrs, words []string) (replies []any) {
	for _, addr := range addrs {
		node := redis.NewClient(&redis.Options{Addr: addr, Protocol: 2, MaxRetries: -1, ReadTimeout: wait.Deadline})
		var args []any
		for _, word := range words {
			if word == ownID {
				word, _ = node.Do(t.Context(), "cluster", "myid").Text()
			}
			args = append(args, word)
		}
		r, err := node.Do(t.Context(), args...).Result()
		node.Close()
		if _, isErrorReply := errors.AsType[redis.Error](err); err != nil && !isErrorReply {
			t.Fatalf("%s at %s: %v", words, addr, err)
		} else if err != nil && !errors.Is(err, redis.Nil) {
			r = err
		}
		replies = append(replies, r)
	}
	return replies
}

// combineReplies merges the replies of all nodes as a cluster client would.
func combineReplies(command string, replies []any) string {
	var sum int64
	var parts []string
	for _, r := range replies {
		list, _ := r.([]any)
		if _, isError := r.(error); isError {
			parts = append(parts, "error")
			continue
		}
		switch command {
		case "pubsub|numsub", "pubsub|shardnumsub":
			sum += list[1].(int64)
		case "dbsize", "pubsub|numpat":
			sum += r.(int64)
		case "scan":
			list = list[1].([]any)
			fallthrough
		case "keys", "pubsub|channels", "pubsub|shardchannels":
			for _, name := range list {
				parts = append(parts, name.(string))
			}
		default:
			parts = append(parts, fmt.Sprintf("%T", r))
		}
	}
	slices.Sort(parts)
	return fmt.Sprint(strings.Join(parts, " "), sum)
}
