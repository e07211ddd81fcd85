package virtual

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/client/partition"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

const (
	crewPartitions = 6
	crewTTL        = time.Second
	// crewOutage is how long a worker is paused or cut off, if it is to lose its lease.
	crewOutage = 2 * crewTTL
)

// crew is the workers of one set of package partition. Each holder appends its token to a journal of its partition.
type crew struct {
	t       *testing.T
	cluster *nodetest.Cluster
	rand    *rand.Rand
	// workers has those that have not left or died. Only the test's goroutine uses it.
	workers []*crewWorker
	started int
	// tasks runs the workers' processes, and ends faults.
	tasks sync.WaitGroup

	// mu guards the fields below, and crewWorker.pausedUntil.
	mu sync.Mutex
	// holders has the latest holder of each partition, and owners the name of its worker.
	holders [crewPartitions]*partition.Partition
	owners  [crewPartitions]string
	// acknowledged has the entries of the journals whose writes have succeeded.
	acknowledged map[string][]string
	// lateWrites counts the writes that were sent after a later holder had opened the partition, and were answered.
	lateWrites int
}

type crewWorker struct {
	name, ip    string
	client      *client.Client
	leave       context.CancelFunc
	pausedUntil time.Time
}

// TestPartitionsHaveOneWriter lets workers join, leave, die, restart, pause and be cut off, while nodes fail and shards
// move. After a holder's first write, no earlier holder's write may take effect. Every partition must get an owner. The
// seed decides the faults, but not the order of goroutines.
func TestPartitionsHaveOneWriter(t *testing.T) {
	t.Parallel()
	for seed := range size.Choose[uint64](t, 2, 60) {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			t.Parallel()
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 2})
				k := &crew{t: t, cluster: c, rand: rand.New(rand.NewPCG(seed, 0)), acknowledged: make(map[string][]string)}
				defer k.stop()
				k.run(size.Choose(t, 1, 3))
				k.stop()
				k.checkJournals()
			})
		})
	}
}

func (k *crew) run(rounds int) {
	for range 3 {
		k.join()
	}
	k.awaitOwners(recoveryMax, k.workers)
	// One pause comes alone, so that each run has late writes, and shows how long the partitions have no owner.
	k.pause(k.workers[0])
	time.Sleep(crewTTL)
	k.awaitOwners(crewTTL*3/4, k.workers[1:])
	wait.For(k.t, "the paused worker writes again", func() bool {
		k.mu.Lock()
		defer k.mu.Unlock()
		return k.lateWrites > 0
	})
	for range rounds {
		faults := []func(*crewWorker){k.pause, k.cut, k.kill, k.restart, k.leave, k.disturbCluster}
		for _, i := range k.rand.Perm(len(faults)) {
			if len(k.workers) < 2 || k.rand.IntN(2) == 0 {
				k.join()
			}
			faults[i](k.workers[k.rand.IntN(len(k.workers))])
			time.Sleep(time.Duration(k.rand.Int64N(int64(crewTTL))))
		}
		time.Sleep(crewOutage)
		k.awaitOwners(recoveryMax, k.workers)
	}
}

func (k *crew) join() { k.start(fmt.Sprint("w", k.started)) }

// start runs a worker on a host of its own.
func (k *crew) start(name string) {
	k.started++
	ctx, leave := context.WithCancel(k.t.Context())
	w := &crewWorker{name: name, ip: fmt.Sprint("10.6.0.", k.started), leave: leave}
	w.client = clientAt(k.t, k.cluster, w.ip, client.Options{})
	k.workers = append(k.workers, w)
	options := partition.Options{Set: "crew", Partitions: crewPartitions, Name: name, TTL: crewTTL, Logger: slog.New(slog.DiscardHandler)}
	k.tasks.Go(func() {
		for ctx.Err() == nil {
			worker, err := partition.Join(ctx, w.client, options, func(p *partition.Partition) (any, error) {
				k.opened(w, p)
				return nil, nil
			})
			// A renewal that a cut has held back can make a dead worker look alive.
			if errors.Is(err, partition.ErrNameTaken) {
				continue
			}
			if err == nil {
				<-ctx.Done()
				worker.Leave()
			} else if ctx.Err() == nil && !errors.Is(err, client.ErrClosed) {
				k.t.Errorf("%s: %v", name, err)
			}
			return
		}
	})
}

func (k *crew) opened(w *crewWorker, p *partition.Partition) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if former := k.holders[p.ID()]; former != nil && (former.Err() == nil || former.Token() >= p.Token()) {
		k.t.Errorf("two holders: %s has opened partition %d with token %d, but the holder with token %d has the error %v",
			w.name, p.ID(), p.Token(), former.Token(), former.Err())
	}
	k.holders[p.ID()], k.owners[p.ID()] = p, w.name
	// Leave waits for this goroutine only for a TTL.
	k.tasks.Add(1)
	p.Go(func() {
		defer k.tasks.Done()
		// The last write begins after the context has ended, like one that saves the state.
		for n, isLast := 0, false; !isLast; n++ {
			isLast = p.Err() != nil
			k.write(w, p, n)
		}
	})
}

// write appends to the journal, long after the caller has checked that it holds the partition.
func (k *crew) write(w *crewWorker, p *partition.Partition, n int) {
	time.Sleep(2 * callInterval)
	k.mu.Lock()
	resumeAt := w.pausedUntil
	k.mu.Unlock()
	time.Sleep(time.Until(resumeAt))
	// Half of the journals are not in the shard of their fence.
	journal, entry := fmt.Sprint("journal/", p.ID()), fmt.Sprint(p.Token(), ".", n)
	if p.ID()%2 == 0 {
		journal = p.Prefix() + "journal"
	}
	k.mu.Lock()
	isLate := k.holders[p.ID()] != p
	k.mu.Unlock()
	_, err := p.Commit(context.Background(), client.AppendOp(journal, []byte(entry+" ")))
	k.mu.Lock()
	defer k.mu.Unlock()
	if err == nil {
		k.acknowledged[journal] = append(k.acknowledged[journal], entry)
	}
	if isLate && (err == nil || errors.Is(err, client.ErrNotHeld)) {
		k.lateWrites++
	}
}

// pause stops a worker's writers between their check and their write, and holds back all that its client sends.
func (k *crew) pause(w *crewWorker) {
	k.mu.Lock()
	w.pausedUntil = time.Now().Add(crewOutage)
	k.mu.Unlock()
	k.cutFor(w, crewOutage)
}

// cut cuts a worker off, for a time that its lease may or may not outlast.
func (k *crew) cut(w *crewWorker) { k.cutFor(w, time.Duration(k.rand.Int64N(int64(crewOutage)))) }

func (k *crew) cutFor(w *crewWorker, d time.Duration) {
	cutOff(k.cluster, w.ip)
	k.tasks.Go(func() {
		time.Sleep(d)
		for _, n := range k.cluster.Nodes {
			k.cluster.Net.Heal(w.ip, n.Host)
			k.cluster.Net.Heal(n.Host, w.ip)
		}
	})
}

func (k *crew) leave(w *crewWorker) {
	w.leave()
	k.workers = slices.DeleteFunc(k.workers, func(other *crewWorker) bool { return other == w })
}

// kill closes a worker's client, so that it releases nothing.
func (k *crew) kill(w *crewWorker) {
	w.client.Close()
	k.leave(w)
}

func (k *crew) restart(w *crewWorker) {
	k.kill(w)
	k.start(w.name)
}

// disturbCluster moves the shard of the table, or kills and restarts its leader.
func (k *crew) disturbCluster(*crewWorker) {
	if k.rand.IntN(2) == 0 {
		k.cluster.WaitMove(k.cluster.MoveShardOf("{crew}").GetId())
		return
	}
	leader := k.cluster.LeaderOf("{crew}")
	k.cluster.Kill(leader)
	time.Sleep(crewTTL)
	k.cluster.Start(leader)
	k.cluster.WaitReady(leader)
}

// awaitOwners waits until the workers hold equal shares of all partitions.
func (k *crew) awaitOwners(limit time.Duration, workers []*crewWorker) {
	wait.WithinPromise(k.t, limit, func() error {
		k.mu.Lock()
		defer k.mu.Unlock()
		shares, sum := make(map[string]int), 0
		for id, p := range k.holders {
			if p != nil && p.Err() == nil {
				shares[k.owners[id]]++
			}
		}
		for _, w := range workers {
			if extra := shares[w.name] - crewPartitions/len(workers); extra < 0 || extra > 1 {
				return fmt.Errorf("%d workers have the unequal shares %v", len(workers), shares)
			}
			sum += shares[w.name]
		}
		if sum != crewPartitions {
			return fmt.Errorf("not every partition has its owner: %d workers have the shares %v", len(workers), shares)
		}
		return nil
	})
}

func (k *crew) stop() {
	for _, w := range k.workers {
		w.leave()
	}
	k.tasks.Wait()
}

func (k *crew) checkJournals() {
	if len(k.acknowledged) != crewPartitions {
		k.t.Errorf("only %d partitions were written", len(k.acknowledged))
	}
	c := k.cluster.Client()
	for journal, acknowledged := range k.acknowledged {
		item, err := c.Get(k.t.Context(), journal)
		mustSucceed(k.t, err)
		entries, highest := strings.Fields(string(item.Value)), 0
		for _, entry := range entries {
			number, _, _ := strings.Cut(entry, ".")
			token, err := strconv.Atoi(number)
			mustSucceed(k.t, err)
			if token < highest {
				k.t.Errorf("a late write took effect: %s has %s after a write with token %d", journal, entry, highest)
			}
			highest = max(highest, token)
		}
		for _, entry := range acknowledged {
			if !slices.Contains(entries, entry) {
				k.t.Errorf("%s lacks the acknowledged write %s", journal, entry)
			}
		}
	}
}

func TestAWorkerWaitsForARightThatItHasLost(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const user = "10.6.0.1"
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 2})
		admin := connTo(c, 0)
		defer admin.close()
		allow := func(pattern string) {
			_, err := admin.do("ACL", "SETUSER", user, "resetkeys", pattern)
			mustSucceed(t, err)
		}
		options := partition.Options{Set: "mine", Partitions: 1, TTL: crewTTL, Logger: slog.New(slog.DiscardHandler)}
		w, err := partition.Join(t.Context(), clientOfUser(t, c, user, "~mine/*"), options, func(*partition.Partition) (any, error) { return nil, nil })
		mustSucceed(t, err)
		defer w.Leave()
		call := func() error { return w.Do(t.Context(), "key", func(*partition.Partition, any) error { return nil }) }
		for range 2 {
			mustSucceed(t, call())
			allow("~other/*")
			time.Sleep(20 * crewTTL)
			if call() == nil || w.Err() != nil {
				t.Fatalf("a worker without rights serves, or has ended with %v", w.Err())
			}
			allow("~mine/*")
			wait.WithinPromise(t, 5*time.Second, call)
		}
		allow("~other/*")
		time.Sleep(35 * crewTTL)
		if !errors.Is(w.Err(), client.ErrDenied) {
			t.Errorf("the worker has the error %v, want ErrDenied", w.Err())
		}
	})
}

func TestAWorkerNeedsRightsOnlyForItsSet(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 2})
		kv, ctx := clientOfUser(t, c, "10.6.0.1", "~mine/*"), t.Context()
		join := func(set string) (*partition.Worker[any], error) {
			return partition.Join(ctx, kv, partition.Options{Set: set, Partitions: 1}, func(*partition.Partition) (any, error) { return nil, nil })
		}
		if _, err := join("theirs"); !errors.Is(err, client.ErrDenied) {
			t.Errorf("joining a set without rights has returned %v, want ErrDenied", err)
		}
		w, err := join("mine")
		mustSucceed(t, err)
		defer w.Leave()
		mustSucceed(t, w.Do(ctx, "key", func(p *partition.Partition, _ any) error {
			_, err := p.Commit(ctx, client.PutOp(p.Prefix()+"key", nil))
			return err
		}))
	})
}
