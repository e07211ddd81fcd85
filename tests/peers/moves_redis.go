package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

// redisMover is a cluster of Redis or Valkey with two masters, which have two replicas each. All data is in memory. It
// moves a slot by atomic slot migration, which needs Redis 8.4 or Valkey 9.
type redisMover struct {
	system   *system
	isValkey bool
	// source and target each list a master and then its replicas.
	source, target []*redis.Client
	slot           int
	records        int
}

func startRedisMover(ctx context.Context, r moveRun, dir string, s *system) (mover, *moveLoad, error) {
	program, err := filepath.Abs(filepath.Join(r.options.serversDir, r.side, "bin", r.side+"-server"))
	if err == nil {
		_, err = os.Stat(program)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("%w: run .ci/install, or set -servers", err)
	}
	m := &redisMover{system: s, isValkey: r.side == sideValkey, records: r.data.records}
	if err := m.startCluster(ctx, program, dir); err != nil {
		return nil, nil, err
	}
	kv := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{m.source[0].Options().Addr}, Protocol: 2, PoolSize: moveCallers,
		ReadTimeout: requestTimeout})
	s.close = func() { kv.Close() }
	load := newMoveLoad(r, kv)
	load.get = func(ctx context.Context, key string) ([]byte, error) { return kv.Get(ctx, key).Bytes() }
	load.put = func(ctx context.Context, key string, value []byte) error { return kv.Set(ctx, key, value, 0).Err() }
	load.increment = func(ctx context.Context, key string) error { return kv.Incr(ctx, key).Err() }
	return m, load, r.data.load(ctx, kv)
}

func (m *redisMover) startCluster(ctx context.Context, program, dir string) error {
	const members, slots = 3, 16384
	var all []*redis.Client
	for i := range 2 * members {
		addrs := m.system.addresses(2)
		host, port := splitAddr(addrs[0])
		_, busPort := splitAddr(addrs[1])
		args, err := redisArgs(addrs[0], filepath.Join(dir, strconv.Itoa(i)))
		if err != nil {
			return err
		}
		// With the default limit on their buffers, replicas would lose their connection during a large migration.
		m.system.start(program, append(args, "--appendonly", "no", "--cluster-enabled", "yes", "--cluster-port", strconv.Itoa(busPort),
			"--cluster-allow-replica-migration", "no", "--client-output-buffer-limit", "replica 0 0 0")...)
		if err := retry(ctx, program, func(ctx context.Context) error { return checkListens(ctx, addrs[0]) }); err != nil {
			return err
		}
		server := redis.NewClient(&redis.Options{Addr: addrs[0], Protocol: 2, ReadTimeout: requestTimeout})
		m.system.harness.Cleanup(func() { server.Close() })
		for _, earlier := range all {
			if err := earlier.Do(ctx, "CLUSTER", "MEET", host, port, busPort).Err(); err != nil {
				return err
			}
		}
		all = append(all, server)
	}
	m.source, m.target = all[:members], all[members:]
	for i, group := range [][]*redis.Client{m.source, m.target} {
		if err := group[0].ClusterAddSlotsRange(ctx, i*slots/2, (i+1)*slots/2-1).Err(); err != nil {
			return err
		}
		if err := replicateFirst(ctx, group); err != nil {
			return err
		}
	}
	slot, err := all[0].ClusterKeySlot(ctx, movedTag).Result()
	if err != nil {
		return err
	}
	if m.slot = int(slot); m.slot >= slots/2 {
		m.source, m.target = m.target, m.source
	}
	return retry(ctx, "the cluster", func(ctx context.Context) error {
		for _, server := range all {
			if info, err := server.ClusterInfo(ctx).Result(); !strings.Contains(info, "cluster_state:ok") {
				return errors.Join(errors.New("a server is not ready"), err)
			}
		}
		return nil
	})
}

// replicateFirst makes the other servers replicas of the first, and waits until they are online.
func replicateFirst(ctx context.Context, group []*redis.Client) error {
	id, err := group[0].Do(ctx, "CLUSTER", "MYID").Text()
	if err != nil {
		return err
	}
	for _, replica := range group[1:] {
		if err := retry(ctx, "CLUSTER REPLICATE", func(ctx context.Context) error { return replica.ClusterReplicate(ctx, id).Err() }); err != nil {
			return err
		}
	}
	return retry(ctx, "the replicas", func(ctx context.Context) error {
		return checkReplicasOnline(ctx, group[0].Options().Addr, len(group)-1)
	})
}

func (m *redisMover) begin(ctx context.Context) error {
	if !m.isValkey {
		return m.target[0].Do(ctx, "CLUSTER", "MIGRATION", "IMPORT", m.slot, m.slot).Err()
	}
	id, err := m.target[0].Do(ctx, "CLUSTER", "MYID").Text()
	if err != nil {
		return err
	}
	return m.source[0].Do(ctx, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", m.slot, m.slot, "NODE", id).Err()
}

// poll regards the move as done when all servers of the target have the keys, and none of the source has.
func (m *redisMover) poll(ctx context.Context) (moveState, error) {
	for i := range m.source {
		arrived, err := m.target[i].ClusterCountKeysInSlot(ctx, m.slot).Result()
		if err != nil || arrived < int64(m.records) {
			return moveState{stage: "copying"}, err
		}
	}
	for _, server := range m.source {
		left, err := server.ClusterCountKeysInSlot(ctx, m.slot).Result()
		if err != nil || left > 0 {
			return moveState{stage: "deleting"}, err
		}
	}
	return moveState{isDone: true}, nil
}

func (m *redisMover) summary() string { return "in memory, not verified" }

func (m *redisMover) processes() servers { return m.system.servers }
