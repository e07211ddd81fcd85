package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

const (
	// cacheMiB is the size of the caches of a single server.
	cacheMiB = 256
	// memoryMiB is the value of --memory that gives Flotilla caches of that size.
	memoryMiB = cacheMiB * 16 / 3
	// singleCallers is the number of callers, and of Redis connections.
	singleCallers = 64
)

// singleServer is one unreplicated server that syncs each write, for measurements of its storage.
type singleServer struct {
	system
	// write stores a value from values under each key, in one round trip.
	write func(ctx context.Context, values *valueSource, keys ...string) error
	// read fails if the key is missing.
	read func(ctx context.Context, key string) error
	// scan reads keys in order, with their values. It is nil if the server cannot do that.
	scan func(ctx context.Context, from string, limit int) error
	// redis is nil for etcd. nodes is set only for Flotilla.
	redis *redis.Client
	nodes *processes.Cluster
}

// singlePeer is a server that can be started alone.
type singlePeer struct {
	name  string
	start func(ctx context.Context, dir string, s *singleServer) error
}

// withServer starts the server with an empty directory and calls f. Then it stops the server and removes
// the directory.
func (p singlePeer) withServer(ctx context.Context, f func(*singleServer) error) error {
	dir, err := os.MkdirTemp("", "peers")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	s := new(singleServer)
	defer s.stop()
	if err = p.start(ctx, dir, s); err == nil {
		err = f(s)
	}
	if err != nil {
		// Reporting an error makes the harness print the server's log.
		s.harness.Errorf("%s has failed", p.name)
		return fmt.Errorf("%s: %w", p.name, err)
	}
	return nil
}

// singleNodes returns the current build, and also an earlier one if earlierBinary is not empty.
func singleNodes(binary, earlierBinary string) []singlePeer {
	memory := fmt.Sprintf("--memory=%dMiB", memoryMiB)
	builds := []singlePeer{singleNode(ourSystem, binary, memory)}
	if earlierBinary != "" {
		builds = append(builds, singleNode("before", earlierBinary, memory))
	}
	return builds
}

// singleNode returns one Flotilla node as a peer. Reads and writes use the Redis protocol, and scans use the Go client.
func singleNode(name, binary string, flags ...string) singlePeer {
	return singlePeer{name, func(ctx context.Context, dir string, s *singleServer) (err error) {
		c := processes.New(&s.harness, 1)
		if c.Binary, err = filepath.Abs(binary); err != nil {
			return err
		}
		c.Adjust = func(_ int, args []string) []string { return append(args, flags...) }
		c.Nodes[0].DataDir = filepath.Join(dir, "node")
		c.Bootstrap(1, cluster.Shape{Shards: 1024, Groups: 4, Replicas: 1})
		c.SetSetting("balancing", "off")
		s.nodes = c
		s.servers = servers{c.Process(0)}
		kv := c.Client()
		s.scan = func(ctx context.Context, from string, limit int) error {
			for _, err := range kv.Scan(ctx, client.Range(from, ""), client.Limit(limit)) {
				if err != nil {
					return err
				}
			}
			return nil
		}
		return s.connectRedis(ctx, c.RESP(0))
	}}
}

// singleKvrocks returns Kvrocks as a peer. It has no scan function, because its SCAN cannot begin at a key.
func singleKvrocks(program string) singlePeer {
	return singlePeer{"kvrocks", func(ctx context.Context, dir string, s *singleServer) error {
		addr := s.addresses(1)[0]
		host, port := splitAddr(addr)
		s.start(program, "--bind", host, "--port", fmt.Sprint(port), "--dir", dir, "--pidfile", filepath.Join(dir, "pid"),
			"--rocksdb.block_cache_size", fmt.Sprint(cacheMiB), "--rocksdb.write_options.sync", "yes")
		return s.connectRedis(ctx, addr)
	}}
}

func (s *singleServer) connectRedis(ctx context.Context, addr string) error {
	s.redis = redis.NewClient(&redis.Options{Addr: addr, Protocol: 2, PoolSize: singleCallers, MaxRetries: -1, ReadTimeout: 2 * time.Minute})
	s.close = func() { s.redis.Close() }
	s.write = func(ctx context.Context, values *valueSource, keys ...string) error {
		pipeline := s.redis.Pipeline()
		for _, key := range keys {
			pipeline.Set(ctx, key, values.next(), 0 /* no expiry */)
		}
		_, err := pipeline.Exec(ctx)
		return err
	}
	s.read = func(ctx context.Context, key string) error { return s.redis.Get(ctx, key).Err() }
	return retry(ctx, "PING", func(ctx context.Context) error { return s.redis.Ping(ctx).Err() })
}

// startSingleEtcd starts one etcd member. It sets no cache size, because etcd maps its file into memory.
func startSingleEtcd(ctx context.Context, dir string, s *singleServer) error {
	addrs := s.addresses(2)
	if err := s.startSelf("etcd-member", "-name", "m", "-dir", dir, "-client", addrs[0], "-peer", addrs[1], "-cluster", "m=http://"+addrs[1]); err != nil {
		return err
	}
	var etcd *clientv3.Client
	err := retry(ctx, "no leader", func(ctx context.Context) (err error) {
		etcd, err = etcdLeader(ctx, addrs[:1])
		return err
	})
	if err != nil {
		return err
	}
	s.useEtcd(etcd)
	s.write = func(ctx context.Context, values *valueSource, keys ...string) error {
		if len(keys) == 1 {
			return s.put(ctx, keys[0], values.next())
		}
		var puts []clientv3.Op
		for _, key := range keys {
			puts = append(puts, clientv3.OpPut(key, string(values.next())))
		}
		_, err := etcd.Txn(ctx).Then(puts...).Commit()
		return err
	}
	s.read = func(ctx context.Context, key string) error {
		r, err := etcd.Get(ctx, key)
		if err == nil && len(r.Kvs) == 0 {
			return errors.New("a key is missing")
		}
		return err
	}
	s.scan = func(ctx context.Context, from string, limit int) error {
		_, err := etcd.Get(ctx, from, clientv3.WithFromKey(), clientv3.WithLimit(int64(limit)))
		return err
	}
	return nil
}
