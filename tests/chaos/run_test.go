//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/replicas"
)

// residentMax limits the memory of a node, in bytes.
const residentMax = 1 << 30

// runner injects faults into a cluster under load, and collects the results.
type runner struct {
	// dir holds logs and histories.
	dir     string
	cluster *faultyCluster
	clients *clients
	// probes has one key in each shard.
	probes []string
	// replay is the command that repeats this run.
	replay string
	began  time.Time

	epochs []*epoch
	// epoch is the current epoch, or nil.
	epoch *epoch
	ops   tally
	// injected counts the faults of each kind.
	injected map[string]int
	// skipped maps each kind of fault that was not injected to the reason.
	skipped map[string]string
	// longestRecovery is the longest recovery time, and slowestFault describes the fault that caused it.
	longestRecovery time.Duration
	slowestFault    string
	// peakBytes is the peak memory usage of any node.
	peakBytes int64

	// mu guards the fields below.
	mu sync.Mutex
	// t is the current test or subtest.
	t        *testing.T
	timeline []string
	// problems counts the problems reported in t.
	problems int
}

// newRunner starts a cluster.
func newRunner(t *testing.T, o clusterOptions, replay string) *runner {
	t.Helper()
	r := &runner{t: t, dir: runDir(t), replay: replay, began: time.Now(), injected: make(map[string]int), skipped: make(map[string]string)}
	o.dir = r.dir
	t.Cleanup(func() { r.explain(t) })
	r.cluster = newCluster(t, o, func(err error) { r.problem("%v", err) })
	r.clients = newClients(r.cluster)
	for shard := range shards {
		r.probes = append(r.probes, keyOf(shard))
	}
	r.logEvent("ready", "", fmt.Sprintf("%d nodes on %s", o.nodes, r.cluster.network))
	return r
}

// keyOf returns a key in a shard.
func keyOf(shard int) string {
	for i := 0; ; i++ {
		key := fmt.Sprintf("probe-%d-%d", shard, i)
		if shardmap.Shard([]byte(key), shards) == shardmap.ShardID(shard) {
			return key
		}
	}
}

// runDir returns a directory that is kept if the test fails.
func runDir(t *testing.T) string {
	t.Helper()
	if *keepDir != "" {
		dir := filepath.Join(*keepDir, strings.ReplaceAll(t.Name(), "/", "-"))
		if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755)); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	dir, err := os.MkdirTemp("", "flotilla-chaos-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if !t.Failed() {
			os.RemoveAll(dir)
		}
	})
	return dir
}

// logEvent adds a line to the timeline.
func (r *runner) logEvent(event, nodes, detail string) {
	line := strings.TrimRight(fmt.Sprintf("%8.2f s  %-18s %-12s %s", time.Since(r.began).Seconds(), event, nodes, detail), " ")
	r.mu.Lock()
	defer r.mu.Unlock()
	r.timeline = append(r.timeline, line)
	r.t.Log(line)
}

// problem reports a failed check. The run ends soon after it.
func (r *runner) problem(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	r.logEvent("PROBLEM", "", strings.SplitN(text, "\n", 2)[0])
	r.mu.Lock()
	defer r.mu.Unlock()
	r.problems++
	r.t.Error(text)
}

func (r *runner) failed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problems > 0
}

// must reports an error as a problem and returns whether there was none.
func (r *runner) must(err error) bool {
	if err != nil {
		r.problem("%v", err)
	}
	return err == nil
}

// explain logs the latest events and the location of the logs, if the test has failed.
func (r *runner) explain(t *testing.T) {
	if !t.Failed() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	const eventsMax = 60
	t.Logf("the latest events:\n%s", strings.Join(r.timeline[max(0, len(r.timeline)-eventsMax):], "\n"))
	t.Logf("look for PROBLEM above; \"go doc ./tests/chaos\" explains how to continue\nlogs, data directories and histories: %s\nrun it again: %s", r.dir, r.replay)
}

// subtest runs a part of the run as a subtest.
func (r *runner) subtest(t *testing.T, name string, body func()) {
	t.Run(name, func(t *testing.T) {
		r.setTest(t)
		body()
	})
	r.setTest(t)
}

func (r *runner) setTest(t *testing.T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.t = t
	r.problems = 0
}

// startEpoch starts an epoch.
func (r *runner) startEpoch() { r.startEpochWith(r.clients) }

// startEpochWith starts an epoch that uses the given clients.
func (r *runner) startEpochWith(cs *clients) {
	r.epoch = beginEpoch(cs, fmt.Sprintf("e%d", len(r.epochs)), uint64(len(r.epochs)))
	r.epochs = append(r.epochs, r.epoch)
}

// checkEpoch ends the current epoch and checks it.
func (r *runner) checkEpoch() {
	r.endEpoch(r.epoch)
	r.epoch = nil
}

// endEpoch ends an epoch and checks it.
func (r *runner) endEpoch(e *epoch) {
	r.must(wait.Poll(wait.Deadline, e.checkProgress))
	e.halt()
	t := e.tally()
	r.ops.addAll(t)
	begin := time.Now()
	for i, problem := range append(e.readBack(), e.checkWatch()...) {
		if i < 10 {
			r.problem("%s: %s", e.name, problem)
		}
	}
	r.must(e.checkHistories(r.dir))
	r.logEvent("check", e.name, fmt.Sprintf("took %s; %d ok, %d failed, %d unknown%s; %d transfers, %d sums; %d events, %d resets", time.Since(begin).Round(10*time.Millisecond), t.ok, t.failed, t.unknown, e.sampleError(),
		e.ledger.outcomes.ok, e.ledger.audits, e.follower.events, e.follower.resets))
}

// waitRecovered waits until every shard and every node serves again. healedAt is when the faults were healed, and
// faultName describes them.
func (r *runner) waitRecovered(healedAt time.Time, faultName string) {
	err := errors.Join(r.probeShards(), r.probeRedisPorts())
	took := time.Since(healedAt)
	if err != nil {
		s, statusErr := r.cluster.StatusAt(0)
		r.problem("not everything serves %v after %s was healed: %v\nstatus: %+v %v", took.Round(time.Millisecond), faultName, err, s, statusErr)
	}
	if took > r.longestRecovery {
		r.longestRecovery, r.slowestFault = took, faultName
	}
	r.logEvent("recovered", "", "in "+took.Round(time.Millisecond).String())
	r.checkMemory()
}

// checkMemory checks how much memory each node uses.
func (r *runner) checkMemory() {
	for i, n := range r.cluster.Nodes {
		if residentBytes := r.cluster.residentBytes(i); residentBytes > residentMax {
			r.problem("%s uses %d MiB of memory; the limit is %d", n.Name, residentBytes>>20, residentMax>>20)
		} else {
			r.peakBytes = max(r.peakBytes, residentBytes)
		}
	}
}

// checkServing checks that every shard serves. Use it during a fault that leaves a majority.
func (r *runner) checkServing() {
	begin := time.Now()
	if r.must(r.probeShards()) {
		r.logEvent("serves", "", "all shards after "+time.Since(begin).Round(time.Millisecond).String())
	}
}

// probeShards waits until each shard has served a write and a read.
func (r *runner) probeShards() error {
	errs := make([]error, len(r.probes))
	var probes sync.WaitGroup
	for i, key := range r.probes {
		probes.Go(func() { errs[i] = probe(r.clients.store, key) })
	}
	probes.Wait()
	return errors.Join(errs...)
}

// probe writes and reads a key until both succeed.
func probe(c *client.Client, key string) error {
	value := []byte(time.Now().Format(time.RFC3339Nano))
	return wait.Poll(wait.Deadline, func() error {
		// Attempts are short, because a later one may succeed while an earlier
		// one hangs.
		ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
		defer cancel()
		_, err := c.Put(ctx, key, value)
		if err == nil {
			_, err = c.Get(ctx, key)
		}
		if err != nil {
			return fmt.Errorf("no answer to a write and a read of %s: %w", key, err)
		}
		return nil
	})
}

// probeRedisPorts waits until each node has served a write and a read on its Redis port.
func (r *runner) probeRedisPorts() error {
	var errs []error
	for i, n := range r.cluster.Nodes {
		key := "door-" + n.Name
		err := wait.Poll(wait.Deadline, func() error {
			ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
			defer cancel()
			if err := r.clients.redis[i].Set(ctx, key, "v", 0).Err(); err != nil {
				return err
			}
			return r.clients.redis[i].Get(ctx, key).Err()
		})
		if err != nil {
			errs = append(errs, fmt.Errorf("Redis port of %s: %w", n.Name, err))
		}
	}
	return errors.Join(errs...)
}

// finish checks the final state: no epoch has lost anything, the cluster settles,
// all replicas are equal, and none is damaged.
func (r *runner) finish() {
	r.readBackEpochs()
	r.must(wait.Poll(wait.Deadline, r.cluster.CheckSettled))
	keys, err := replicas.Compare(r.cluster.Cluster.Cluster)
	if r.must(err) {
		r.logEvent("replicas", "", fmt.Sprintf("%d keys, equal on all nodes", keys))
	}
	r.verify()
}

// readBackEpochs checks that nothing has been lost since the end of each epoch.
func (r *runner) readBackEpochs() {
	for _, e := range r.epochs {
		for i, problem := range e.readBack() {
			if i < 10 {
				r.problem("%s, read back at the end: %s", e.name, problem)
			}
		}
	}
}

// verify checks that flotilla verify finds no damage. If the test has flipped bits, it first waits for repairs.
func (r *runner) verify() {
	check := r.cluster.Verify
	if r.injected[bitFlip] > 0 {
		check = r.cluster.VerifyRepaired
	}
	begin := time.Now()
	if r.must(check()) {
		r.logEvent("verified", "", "in "+time.Since(begin).Round(time.Millisecond).String())
	}
}

// summary prints the results of the run, with some extra lines.
func (r *runner) summary(t *testing.T, title string, extra ...string) {
	verdict := "linearizable, nothing lost, nothing applied twice"
	if t.Failed() {
		verdict = "FAILED, see above"
	}
	total := 0
	var kinds []string
	for _, kind := range slices.Sorted(maps.Keys(r.injected)) {
		total += r.injected[kind]
		kinds = append(kinds, fmt.Sprintf("%s %d", kind, r.injected[kind]))
	}
	lines := []string{
		title,
		fmt.Sprintf("  operations  %d ok, %d failed, %d unknown", r.ops.ok, r.ops.failed, r.ops.unknown),
		fmt.Sprintf("  faults      %d: %s", total, strings.Join(kinds, ", ")),
		fmt.Sprintf("  memory      %d MiB at most in one node", r.peakBytes>>20),
	}
	if r.slowestFault != "" {
		lines = append(lines, fmt.Sprintf("  recovery    %s at most, after %s", r.longestRecovery.Round(time.Millisecond), r.slowestFault))
	}
	lines = append(append(lines, extra...), "  verdict     "+verdict)
	for _, kind := range slices.Sorted(maps.Keys(r.skipped)) {
		t.Logf("SKIPPED the fault %s: %s", kind, r.skipped[kind])
	}
	t.Log("\n" + strings.Join(lines, "\n"))
}
