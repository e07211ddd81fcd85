package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
)

const (
	// sideValueBytes is the size of the values, except in the rows of transactions.
	sideValueBytes = 256
	// requestTimeout is long, because dozens of nodes may share one core.
	requestTimeout = time.Minute
)

// clientKind is a library and the port that it uses.
type clientKind int

const (
	goClient clientKind = iota
	// plainClient has connections to the Redis ports, which are spread evenly over the nodes.
	plainClient
	// clusterClient routes by slot. It uses Flotilla's finder port.
	clusterClient
	// transactorClient is the Go client of the side's own version, in a process of testdata/transactor.
	transactorClient
)

// clients describes the load of one cluster.
type clients struct {
	kind clientKind
	// count is the number of Go clients, of connections, or of Cluster callers.
	count int
	// isPerNode is true if count applies to each node.
	isPerNode bool
	// callersEach is the number of callers that share a Go client.
	callersEach int
	// depth is the number of Redis commands that a caller sends together.
	depth int
	// keysEach is the number of keys in an MGET or MSET of a plainClient. If it is 0, the commands are GET and SET.
	keysEach int
	// commonKeys is how many of those keys are the same in all commands, or else how many keys are the same in all pipelines.
	commonKeys int
	// usesHashes is true if the commands are HEXISTS and HSET instead.
	usesHashes bool
	// hasTags is true if the keys of each pipeline have a common {tag}.
	hasTags bool
	// script is what a plainClient evaluates for a random key, instead of any other command.
	script string
	// makesTransfers is true if a plainClient sends WATCH, MGET and MULTI instead.
	makesTransfers bool
	// workload is the flag of that name of the transactor.
	workload string
}

func (c clients) String() string {
	var text string
	switch {
	case c.kind == plainClient && c.count == 1:
		text = "a Redis connection"
	case c.kind == plainClient:
		text = fmt.Sprintf("%d Redis connections", c.count)
	case c.kind == clusterClient:
		text = fmt.Sprintf("%d Cluster callers", c.count)
	case c.count == 1 && c.callersEach == 1:
		text = "a Go client with one caller"
	case c.count == 1:
		text = fmt.Sprintf("a Go client with %d callers", c.callersEach)
	case c.callersEach > 1:
		text = fmt.Sprintf("%d Go clients with %d callers each", c.count, c.callersEach)
	default:
		text = fmt.Sprintf("%d Go clients", c.count)
	}
	if c.isPerNode {
		text += " for each node"
	}
	if c.depth > 1 {
		text += fmt.Sprintf(", pipelines of %d", c.depth)
	}
	return text
}

// sender belongs to one caller. It sends a request or a pipeline, and waits for the responses. It returns the number of
// successful requests, and an error if any has failed.
type sender func(ctx context.Context) (requests int, _ error)

// connect returns a sender for each caller, and a function that closes their clients.
func (c clients) connect(ctx context.Context, target *testCluster, m mix) (senders []sender, closeAll func(), _ error) {
	var opened []io.Closer
	closeAll = func() { inParallel(len(opened), func(i int) error { return opened[i].Close() }) }
	count := c.count
	if c.isPerNode {
		count *= len(target.servers)
	}
	switch c.kind {
	case goClient:
		for range count {
			kv, err := client.New(client.Options{Servers: target.nodes.Servers(), Timeout: requestTimeout})
			if err == nil {
				opened = append(opened, kv)
				err = connectToLeaders(ctx, kv, target.setup.groups())
			}
			if err != nil {
				closeAll()
				return nil, nil, err
			}
			for range c.callersEach {
				senders = append(senders, goSender(kv, m))
			}
		}
	case plainClient:
		for i := range count {
			conn := redis.NewClient(&redis.Options{Addr: target.nodes.RESP(i % len(target.servers)), Protocol: 2, PoolSize: 1, MaxRetries: -1,
				DialTimeout: requestTimeout, ReadTimeout: requestTimeout})
			opened = append(opened, conn)
			switch {
			case c.script != "":
				senders = append(senders, c.scriptSender(conn))
			case c.makesTransfers:
				senders = append(senders, transferSender(conn))
			case c.keysEach > 0:
				senders = append(senders, c.multiKeySender(conn, m))
			default:
				senders = append(senders, c.redisSender(conn, m))
			}
		}
	case clusterClient:
		shared := newClusterClient(target.slotAddrs, count)
		opened = append(opened, shared)
		for range count {
			senders = append(senders, c.redisSender(shared, m))
		}
	case transactorClient:
		t, err := c.startTransactor(target)
		if err != nil {
			return nil, nil, err
		}
		opened, senders = append(opened, t), append(senders, t.readReport)
	}
	return senders, closeAll, nil
}

// connectToLeaders reads enough keys to reach all groups. On a slow machine, a client that connects only under load
// could time out again and again.
func connectToLeaders(ctx context.Context, kv *client.Client, groups int) error {
	const keysPerGroup = 16
	keys := make([]string, keysPerGroup*groups)
	for i := range keys {
		keys[i] = keyName(i)
	}
	_, err := kv.MultiGet(ctx, keys)
	return err
}

// newClusterClient returns a client that has a connection to each node for each of its callers, if they need that many.
func newClusterClient(addrs []string, callers int) *redis.ClusterClient {
	return redis.NewClusterClient(&redis.ClusterOptions{Addrs: addrs, Protocol: 2, PoolSize: callers, MaxRetries: -1,
		DialTimeout: requestTimeout, ReadTimeout: requestTimeout})
}

// next chooses the key of a request, and whether the request is a write.
func (m mix) next() (key string, isWrite bool) {
	return keyName(rand.IntN(initialKeysMax)), rand.IntN(100) < int(m)
}

func goSender(kv *client.Client, m mix) sender {
	values := newValues(sideValueBytes)
	return func(ctx context.Context) (_ int, err error) {
		if key, isWrite := m.next(); isWrite {
			_, err = kv.Put(ctx, key, values.next())
		} else {
			_, err = kv.Get(ctx, key)
		}
		return 1, err
	}
}

func (c clients) redisSender(r redis.Cmdable, m mix) sender {
	values := newValues(sideValueBytes)
	issue := func(ctx context.Context, to redis.Cmdable, key string, isWrite bool) error {
		switch {
		case c.usesHashes && isWrite:
			return to.HSet(ctx, "hash:"+key, "field", values.next()).Err()
		case c.usesHashes:
			return to.HExists(ctx, "hash:"+key, "field").Err()
		case isWrite:
			return to.Set(ctx, key, values.next(), 0 /* no expiry */).Err()
		}
		return to.Get(ctx, key).Err()
	}
	if c.depth == 1 {
		return func(ctx context.Context) (int, error) {
			key, isWrite := m.next()
			return 1, issue(ctx, r, key, isWrite)
		}
	}
	return func(ctx context.Context) (int, error) {
		pipeline, tag := r.Pipeline(), rand.IntN(initialKeysMax/c.depth)
		for i := range c.depth {
			key, isWrite := m.next()
			if c.hasTags {
				key = fmt.Sprintf("{%d}%d", tag, i)
			} else if i < c.commonKeys {
				key = keyName(i)
			}
			issue(ctx, pipeline, key, isWrite) // Exec returns the first error of the commands.
		}
		_, err := pipeline.Exec(ctx)
		return c.depth, err
	}
}

// keySpace describes the keys that the senders use.
type keySpace struct{ count, valueBytes int }

// transactionKeys is large enough that pipelines of MSET do not always collide.
var transactionKeys = keySpace{count: 100_000, valueBytes: 100}

func (s setup) keys() keySpace {
	if s.isForTransactions {
		return transactionKeys
	}
	return keySpace{count: initialKeysMax, valueBytes: sideValueBytes}
}

func (k keySpace) writeAll(ctx context.Context, slotAddrs []string) error {
	const keysPerPipeline = 500
	r := newClusterClient(slotAddrs, 1 /* callers */)
	defer r.Close()
	values, pipeline := newValues(k.valueBytes), r.Pipeline()
	for i := range k.count {
		pipeline.Set(ctx, keyName(i), values.next(), 0 /* no expiry */)
		if pipeline.Len() < keysPerPipeline && i < k.count-1 {
			continue
		}
		if _, err := pipeline.Exec(ctx); err != nil {
			return fmt.Errorf("writing the keys: %w", err)
		}
	}
	return nil
}
