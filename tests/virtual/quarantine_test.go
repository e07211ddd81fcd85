package virtual

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/etcd/store"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// wrongKey is the key whose value changes during its move.
const wrongKey = "{row}"

// differingMove is a move whose target has a wrong value for wrongKey in all replicas.
type differingMove struct {
	tamperedCluster
	shard, target uint64
	// neighbour is a key in another shard of the target, and stranger is a key of the source.
	neighbour, stranger string
}

// withDifferingMove returns when the difference has been found. The target has the higher ID if toHigher is true. It
// then runs the programs that use both groups.
func withDifferingMove(t *testing.T, nodes *nodetest.Cluster, toHigher bool) differingMove {
	m := beforeDifferingMove(t, nodes, toHigher)
	m.moveAndTamper()
	return m
}

// beforeDifferingMove returns before the move begins.
func beforeDifferingMove(t *testing.T, nodes *nodetest.Cluster, toHigher bool) differingMove {
	nodes.Bootstrap(3, cluster.Shape{Shards: 8, Groups: 2})
	m := differingMove{tamperedCluster: tamperedCluster{nodes, t}}
	m.SetSetting("balancing", "off")
	source, target := uint64(3), uint64(2)
	if toHigher {
		source, target = target, source
	}
	m.target = target
	shard, group := m.Locate(wrongKey)
	if m.shard = shard; group != source {
		m.MoveShard(shard, source)
	}
	for i := 0; m.neighbour == "" || m.stranger == ""; i++ {
		key := fmt.Sprint("key", i)
		switch shard, group := m.Locate(key); {
		case group == target:
			m.neighbour = key
		case shard != m.shard:
			m.stranger = key
		}
	}
	m.put(wrongKey, "original")
	for i := range 20 {
		key := fmt.Sprint(wrongKey, i)
		m.put(key, string(bitrot.Value(key, 200<<10)))
	}
	return m
}

// moveAndTamper returns when the difference has been found.
func (m differingMove) moveAndTamper() {
	t := m.t
	m.SetSetting("copy-rate", "1MiB")
	order, err := m.ClusterClient(0).MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: m.shard, ToGroup: m.target})
	mustSucceed(t, err)
	wait.For(t, "the first pages", func() bool {
		moves := m.Status().Moves
		return len(moves) == 1 && moves[0].Id == order.MoveId && moves[0].BytesDone > 1<<20
	})
	for node := range 3 {
		m.stopAndEdit(node, m.target, bitrot.Replacing("original", "tampered"))
	}
	for node := range 3 {
		m.Start(node)
	}
	for node := range 3 {
		m.WaitReady(node)
	}
	m.WaitForConcern(concern.MoveHeld, report.Warning)
}

// nameInShard returns a name with a prefix, for which the key that keyOf returns is in the moved shard.
func (m differingMove) nameInShard(prefix string, keyOf func(name string) string) string {
	for i := 0; ; i++ {
		name := fmt.Sprint(prefix, i)
		if shard, _ := m.Locate(keyOf(name)); shard == m.shard {
			return name
		}
	}
}

func (m differingMove) serve(node int) {
	m.t.Helper()
	_, err := flotillav1.NewMigrationClient(m.Conn(node)).ServeShard(m.t.Context(), &flotillav1.ServeShardRequest{Shard: m.shard})
	mustSucceed(m.t, err)
}

// goCalls has a call of each form that uses the keys a and b.
func goCalls(ctx context.Context, kv *client.Client, a, b string) map[string]func() error {
	value := []byte("new")
	return map[string]func() error{
		"command":       func() error { return errorOnly(kv.Do(ctx, "COPY", b, a, "REPLACE")) },
		"get":           func() error { return errorOnly(kv.Get(ctx, a)) },
		"follower read": func() error { return errorOnly(kv.Get(ctx, a, client.Follower())) },
		"stale read":    func() error { return errorOnly(kv.Get(ctx, a, client.Stale(time.Minute))) },
		"put":           func() error { return errorOnly(kv.Put(ctx, a, value)) },
		"multiget":      func() error { return errorOnly(kv.MultiGet(ctx, []string{a, b})) },
		"transaction": func() error {
			return errorOnly(kv.Txn().Then(client.PutOp(a, value), client.PutOp(b, value)).Commit(ctx))
		},
	}
}

// redisCalls has a command of each form that uses the keys a and b.
func redisCalls(a, b string) [][]any {
	const showValue = "redis.call('SET', KEYS[1], 'new') return redis.error_reply(redis.call('GET', ARGV[1]) == 'tampered' and 'SHOWN' or 'FINE')"
	return [][]any{
		{"GET", a}, {"SET", a, "new"}, {"STRLEN", a}, {"SETRANGE", a, 0, "new"}, {"MGET", b, a}, {"MSET", a, "new", b, "new"},
		{"COPY", a, b, "REPLACE"}, {"COPY", b, a, "REPLACE"}, {"LCS", b, a},
		{"EVAL", strconv.Quote("return redis.call('GET', ARGV[1])"), 1, b, a}, {"EVAL", strconv.Quote(showValue), 1, b, a},
	}
}

// TestAShardThatDiffersIsRefused sends all forms of requests at once, so that those for sound shards share frames,
// bundles and batches with those that must fail.
func TestAShardThatDiffersIsRefused(t *testing.T) {
	for _, toHigher := range []bool{false, true} {
		t.Run(fmt.Sprint("to the higher group: ", toHigher), func(t *testing.T) {
			t.Parallel()
			nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
				m := withDifferingMove(t, nodes, toHigher)
				m.put(m.neighbour, "new")
				m.put(m.stranger, "new")
				m.SetDelay(2 * time.Millisecond)
				ctx, kv := t.Context(), m.Client()
				var calls sync.WaitGroup
				repeat := func(name any, wantDamage bool, isDamage func(error) bool, call func() error) {
					calls.Go(func() {
						for range 5 {
							err := call()
							if isFine := err == nil || strings.Contains(err.Error(), "FINE"); isDamage(err) != wantDamage || isFine == wantDamage {
								t.Errorf("%v: got %v, want a refusal: %t", name, err, wantDamage)
								return
							}
						}
					})
				}
				for _, keys := range [][2]string{{wrongKey, m.neighbour}, {wrongKey, m.stranger}, {m.neighbour, m.stranger}, {m.stranger, m.neighbour}} {
					for name, call := range goCalls(ctx, kv, keys[0], keys[1]) {
						repeat(fmt.Sprint(name, keys), keys[0] == wrongKey, isQuarantineError, call)
					}
					for _, args := range redisCalls(keys[0], keys[1]) {
						c := connTo(nodes, 0)
						defer c.close()
						repeat(args, keys[0] == wrongKey, isDamagedReply, func() error { return errorOnly(c.do(args...)) })
					}
				}
				calls.Wait()

				if _, err := kv.Count(ctx); !isQuarantineError(err) {
					t.Errorf("a count got %v, want a refusal", err)
				}
				c := connTo(nodes, 1)
				defer c.close()
				for _, args := range [][]any{{"KEYS", "*"}, {"DBSIZE"}, {"SCAN", 0, "COUNT", 1000}, {"HSCAN", wrongKey + "hash", 0}, {"DEL", wrongKey}} {
					if reply, err := c.do(args...); !isDamagedReply(err) {
						t.Errorf("%v got %v and %v, want a refusal", args, reply, err)
					}
				}
				m.serve(0)
				m.wantValue(wrongKey, "tampered")
			})
		})
	}
}

// isQuarantineError also demands that the error looks like an outage, which programs outlast, and not like their mistake.
func isQuarantineError(err error) bool {
	isTemporary := errors.Is(err, client.ErrUnavailable) && !errors.Is(err, client.ErrInvalid)
	return isTemporary && errors.Is(err, client.ErrDamaged) && strings.Contains(err.Error(), "quarantine")
}

func isDamagedReply(err error) bool {
	line, isReply := errors.AsType[refusal](err)
	return isReply && strings.HasPrefix(line.Error(), "DAMAGED ")
}

// TestAQuarantineLastsUntilAnOperatorDecides restarts all nodes, and lets a watch and a backup ask for the wrong key.
func TestAQuarantineLastsUntilAnOperatorDecides(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		m := withDifferingMove(t, nodes, true /* toHigher */)
		restartAll := func() {
			for node := range 3 {
				m.Kill(node)
				m.Start(node)
				m.WaitReady(node)
			}
		}
		restartAll()
		m.WaitForConcern(concern.ShardQuarantined, report.Problem)
		ctx, kv := t.Context(), m.Client()

		changes, err := kv.WatchPrefix(ctx, "")
		mustSucceed(t, err)
		defer changes.Close()
		m.put(m.neighbour, "new")
		if event, err := changes.Next(ctx); event.Key != m.neighbour {
			t.Errorf("a watch of changes got %v and %v, want the write to another shard", event, err)
		}
		if mirror, err := kv.Mirror(ctx, wrongKey); !strings.Contains(fmt.Sprint(err), "quarantine") {
			t.Errorf("got the mirror %v and %v, want a failure with its reason", mirror, err)
		}

		repo, err := repository.Create(ctx, t.TempDir(), repository.Options{})
		mustSucceed(t, err)
		defer repo.Close()
		if _, err := backup.Create(ctx, backupNodes{nodes}, repo, backup.Options{}); !strings.Contains(fmt.Sprint(err), "quarantine") {
			t.Errorf("a backup got %v, want a refusal with its reason", err)
		}

		for node := range 3 {
			m.serve(node)
		}
		restartAll()
		m.wantValue(wrongKey, "tampered")
		m.WaitForConcern(concern.MoveHeld, report.Warning)
		mustSucceed(t, errorOnly(backup.Create(ctx, backupNodes{nodes}, repo, backup.Options{})))
	})
}

// TestAMirrorOutlastsAQuarantine cuts a mirror off during the move, so that it must load the shard again.
func TestAMirrorOutlastsAQuarantine(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		const ip = "10.6.0.1"
		m := beforeDifferingMove(t, nodes, true /* toHigher */)
		mirror, err := clientAt(t, nodes, ip, client.Options{}).Mirror(t.Context(), "")
		mustSucceed(t, err)
		shows := func(key, value string) func() bool {
			return func() bool {
				mustSucceed(t, mirror.Err())
				item, _ := mirror.Get(key)
				return string(item.Value) == value
			}
		}
		cutOff(nodes, ip)
		m.put(wrongKey+"missed", "missed")
		m.put(m.neighbour, "missed")
		m.moveAndTamper()
		m.Heal()

		time.Sleep(time.Minute)
		m.put(m.neighbour, "new")
		wait.For(t, "the write to another shard of the group", shows(m.neighbour, "new"))
		if !shows(wrongKey, "original")() || mirror.Age() < time.Minute {
			t.Errorf("the mirror has the age %v, want its old keys, and more than a minute", mirror.Age())
		}
		m.serve(0)
		wait.For(t, "the shard's keys", shows(wrongKey+"missed", "missed"))
		wait.For(t, "a fresh mirror", func() bool { return mirror.Age() < 3*time.Second })
	})
}

// TestWaitersOutlastAQuarantine has a lock, an election, a queue, a set of partitions and a virtual etcd in the shard.
func TestWaitersOutlastAQuarantine(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		m := beforeDifferingMove(t, nodes, true /* toHigher */)
		ctx, kv := t.Context(), m.Client()
		const lock, queue = wrongKey + "lock", wrongKey + "queue"
		etcd := virtual.Etcd{Cluster: kv, Name: m.nameInShard("etcd", store.Key)}
		mustSucceed(t, errorOnly(virtual.Call(ctx, etcd, store.Create, new(store.Creation))))
		set := m.nameInShard("set", func(name string) string { return "{" + name + "}" })
		options := partition.Options{Set: set, Partitions: 8, TTL: crewTTL, Logger: slog.New(slog.DiscardHandler)}
		worker, err := partition.Join(ctx, kv, options, func(*partition.Partition) (any, error) { return nil, nil })
		mustSucceed(t, err)
		defer worker.Leave()
		holder, err := kv.Lock(ctx, lock)
		mustSucceed(t, err)
		takeLock := func(ctx context.Context) error { return errorOnly(kv.Lock(ctx, lock)) }
		waiters := map[string]*job{
			"Lock":        startJob(t, takeLock),
			"PopLeftWait": startJob(t, func(ctx context.Context) error { return errorOnly(kv.List(queue).PopLeftWait(ctx)) }),
			"WatchHolder": startJob(t, func(ctx context.Context) error {
				for h, err := range kv.WatchHolder(ctx, lock) {
					if err != nil || h.Token > holder.Token() {
						return err
					}
				}
				return nil
			}),
		}
		m.moveAndTamper()

		short, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if err := takeLock(short); !isQuarantineError(err) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Lock returned %v, want a timeout with its reason", err)
		}
		// The etcd port ends its watches at DataLoss, and etcd's clients do not resume them.
		if _, err := etcd.Describe(ctx); status.Code(err) != codes.Unavailable {
			t.Errorf("a virtual etcd returned %v, want Unavailable", err)
		}
		if holder.Err() == nil {
			t.Error("a lock is held although it cannot be renewed")
		}

		m.serve(0)
		mustRunCommand(t, kv, "RPUSH", queue, "job")
		for name, waiter := range waiters {
			stop := time.AfterFunc(time.Minute, waiter.cancel)
			if err := waiter.wait(); err != nil {
				t.Errorf("%s has ended with %v", name, err)
			}
			stop.Stop()
		}
		wait.NoError(t, func() error { return worker.Do(ctx, "key", func(*partition.Partition, any) error { return nil }) })
	})
}
