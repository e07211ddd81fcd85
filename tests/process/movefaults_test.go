//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/archives"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// startIncrements increments each of the keys, with the given pause between two increments, until stop is called. Each
// must return the next number, so none may be lost or repeated. stop returns the longest wait.
func startIncrements(t *testing.T, kv *client.Client, keys []string, interval time.Duration) (stop func() time.Duration) {
	loadCtx, cancel := context.WithCancel(t.Context())
	ctx := context.WithoutCancel(loadCtx)
	var workers sync.WaitGroup
	longest := make([]time.Duration, len(keys))
	for i, key := range keys {
		workers.Go(func() {
			// The last increment comes after the call of stop, and so checks all earlier ones.
			for want, isLast := int64(1), false; !isLast; want++ {
				isLast = !pause(loadCtx, interval)
				began := time.Now()
				if got, err := kv.Incr(ctx, key, 1); err != nil || got != want {
					t.Errorf("increment %d of %s returned %d and the error %v", want, key, got, err)
					return
				}
				longest[i] = max(longest[i], time.Since(began))
			}
		})
	}
	stop = func() time.Duration {
		cancel()
		workers.Wait()
		return slices.Max(longest)
	}
	t.Cleanup(func() { stop() })
	return stop
}

// bootstrapApart returns six nodes, of which the first three have group 2, and the others group 3.
func bootstrapApart(t *testing.T) (c *processes.Cluster, nodesOf map[uint64][]int) {
	c = processes.Bootstrap(t, 3, cluster.Shape{Shards: 16, Groups: 1})
	c.SetSetting("balancing", "off")
	for range 3 {
		c.AddNode()
	}
	c.StartAll()
	c.Settle()
	c.MustRun("group", "add")
	c.Settle()
	for _, g := range c.Map().Groups {
		if g.Id == 3 && slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId <= 3 }) {
			t.Fatalf("the new group is not on the new nodes: %v", g)
		}
	}
	return c, map[uint64][]int{2: {0, 1, 2}, 3: {3, 4, 5}}
}

// TestLeadersOfAMoveAreKilled kills the leader of the target and that of the source with -9: while the target's log holds
// several chunks that are not committed, during a copy beside clients, and after the hand-off. Clients write to the shard
// through each kill. Each move must end verified, and each write must count once.
func TestLeadersOfAMoveAreKilled(t *testing.T) {
	const shardMiB = 16
	c, nodesOf := bootstrapApart(t)
	s := storeLargeShard(t, c, shardMiB)
	kv := c.Client()
	loads := 0
	startClients := func() (stop func()) {
		loads++
		stopOverwrites := s.load(t, kv, 4*moveClientInterval)
		stopIncrements := startIncrements(t, kv, numberedKeys(fmt.Sprintf("{large}counter%d-", loads), 4), 50*time.Millisecond)
		return func() {
			stopOverwrites()
			t.Logf("the longest increment took %v", stopIncrements())
		}
	}
	for _, killsTarget := range []bool{true, false} {
		victimOf := func(m *processes.Move) int {
			if killsTarget {
				return c.Leader(m.Target)
			}
			return c.Leader(m.Source)
		}
		recoverFrom := func(m *processes.Move, victim int) {
			m.WaitVerified()
			c.Start(victim)
			c.Settle()
		}
		// An attempt can miss its moment, for example if the move ends first. The kill is then still a valid test.
		wait.For(t, "a kill with a full window", func() bool {
			var loggedBefore []float64
			for i := range c.Nodes {
				// Beside clients, the window may have only one chunk.
				wait.For(t, "the node has no clients", func() bool { return c.Metric(i, "flotilla_background_limit_bytes_per_second") == 0 })
				loggedBefore = append(loggedBefore, c.Metric(i, loggedBytesMetric))
			}
			m := processes.StartMove(c, movedKey(0))
			victim, leader := victimOf(m), c.Leader(m.Target)
			m.WaitUntil("the first page", func(s *flotillav1.Move) bool { return s.BytesDone > 0 || s.Ended != "" })
			resume := pauseFollowers(c, nodesOf[m.Target], leader)
			isFull := waitWindowFull(t, c, leader, loggedBefore[leader])
			defer startClients()()
			c.Kill(victim)
			resume()
			recoverFrom(m, victim)
			return isFull
		})
		stopClients := startClients()
		for _, phase := range []string{"importing", "verifying"} {
			wait.For(t, "a kill in the phase "+phase, func() bool {
				m := processes.StartMove(c, movedKey(0))
				victim := victimOf(m)
				state := m.WaitUntil("the phase "+phase, func(s *flotillav1.Move) bool {
					hasCopied := s.BytesDone > 0 || s.Phase == "verifying"
					return (s.Phase == phase && hasCopied) || s.Ended != ""
				})
				c.Kill(victim)
				t.Logf("%s was killed in the phase %s", c.Nodes[victim].Name, state.Phase)
				recoverFrom(m, victim)
				return state.Ended == ""
			})
		}
		stopClients()
	}
	s.checkAll(t, kv, 1 /* stride */)
	c.MustVerify()
}

// pauseFollowers stops the processes of all the nodes except the leader, which then cannot commit what it proposes.
func pauseFollowers(c *processes.Cluster, nodes []int, leader int) (resume func()) {
	signal := func(signal syscall.Signal) {
		for _, i := range nodes {
			if i != leader {
				c.Process(i).Signal(signal)
			}
		}
	}
	signal(syscall.SIGSTOP)
	return func() { signal(syscall.SIGCONT) }
}

const loggedBytesMetric = "flotilla_log_sync_bytes_total"

// waitWindowFull reports whether the leader of a move's target gets four chunks into its log that it has not applied. Its log
// must have received little else since it had loggedBefore bytes.
func waitWindowFull(t *testing.T, c *processes.Cluster, leader int, loggedBefore float64) bool {
	// A chunk has about 256 KiB. A leader without followers steps down after a second.
	const windowBytesMin, fillTimeMax = 900 << 10, time.Second
	var unapplied float64
	err := wait.Poll(fillTimeMax, func() error {
		logged := c.Metric(leader, loggedBytesMetric) - loggedBefore
		report, err := c.ClusterClient(leader).GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest))
		if len(report.GetMoves()) != 1 || report.Moves[0].Phase != "importing" {
			return errors.Join(errors.New("the leader does not copy"), err)
		}
		if unapplied = logged - float64(report.Moves[0].BytesDone); unapplied < windowBytesMin {
			return errors.New("the window is not full")
		}
		return nil
	})
	t.Logf("%s, the target's leader, has %.0f KiB of chunks that are not applied", c.Nodes[leader].Name, unapplied/1024)
	return err == nil
}

// TestAMoveEndsAtFullLoad moves a shard while clients keep the machine busy, and others overwrite that shard as fast as they
// can. The move must end, and the other shards of its target must go on serving.
func TestAMoveEndsAtFullLoad(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16, Groups: 2})
	c.SetSetting("balancing", "off")
	s := storeLargeShard(t, c, soakOrShort(256, 24))
	_, source := c.Locate(movedKey(0))
	neighbours := slices.DeleteFunc(numberedKeys("neighbour", 16), func(key string) bool {
		_, group := c.Locate(key)
		return group == source
	})
	load, kv := startLoad(t, c, "--keys", "10000"), c.Client()
	stopOverwrites := s.load(t, kv, time.Microsecond)
	rateBefore := load.rateDuring(t, func() { pause(t.Context(), 3*time.Second) })
	stopNeighbours := startIncrements(t, kv, neighbours, 20*time.Millisecond)
	began := time.Now()
	rateMeanwhile := load.rateDuring(t, func() {
		m := processes.StartMove(c, movedKey(0))
		wait.Within(t, rebalanceDeadline, func() error {
			pause(t.Context(), 250*time.Millisecond)
			if state := m.Progress(); state.Ended == "" {
				return fmt.Errorf("the move has not ended: %v", state)
			}
			return nil
		})
		m.WaitVerified()
	})
	took, longestWait, latencies := time.Since(began), stopNeighbours(), stopOverwrites()
	load.stop()
	t.Logf("the move took %v, beside %d requests to its shard; other clients sent %.0f requests a second before and %.0f meanwhile; "+
		"the target's other shards waited for %v at most", took.Round(time.Millisecond), len(latencies), rateBefore, rateMeanwhile, longestWait)
	if limit := soakOrShort(time.Second, 10*time.Second); longestWait > limit {
		t.Errorf("the target's other shards have stalled for more than %v", limit)
	}
	s.checkAll(t, kv, 1 /* stride */)
}

// TestBackupsDuringAMove moves half of the data under load, while an archive and a standby follow the cluster. A backup is
// taken in the middle of the copy. It restores that backup, and the archive at times during and after the move, and lets the
// standby take over.
func TestBackupsDuringAMove(t *testing.T) {
	primary := processes.Bootstrap(t, 3, cluster.Shape{Shards: 2, Groups: 2})
	primary.SetSetting("balancing", "off")
	standby := processes.BootstrapDev(t, 1, cluster.Shape{Shards: 4, Groups: 2})
	storeBulk(t, primary.Redis(0))
	data := rows{count: 60_000, seed: 1}
	data.load(t, primary.RESP(0))
	writers, dir, tempDir := newTransferWriters(t, primary), filepath.Join(t.TempDir(), "place"), t.TempDir()
	primary.StartArchive(dir, "1s")
	launch(t, "follow", standby.Args("follow", dir, "--temp", tempDir)...).WaitLine("follows it", wait.Deadline)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	runAll(ctx, &running, writers)

	primary.SetSetting("copy-rate", "64KiB")
	m := processes.StartMove(primary, rowKey(0))
	m.WaitCopies()
	backupName := strings.TrimSuffix(strings.Fields(runBackup(t, primary, "create", dir))[1], ":")
	copyingAt := time.Now().UnixMilli()
	m.WaitCopies()
	primary.SetSetting("copy-rate", "default")
	m.WaitUntil("the hand-off", func(s *flotillav1.Move) bool { return s.Phase == "verifying" || s.Ended != "" })
	handedOffAt := time.Now().UnixMilli()
	m.WaitVerified()
	// The shard returns to a group that has just deleted it.
	processes.StartMove(primary, rowKey(0)).WaitVerified()
	stop()
	running.Wait()
	endedAt := time.Now().UnixMilli()
	primary.MustVerify()
	primary.MustRun("freeze")
	standby.MustRun("take-over", dir, "--temp", tempDir)
	primary.KillAll()

	check := func(t *testing.T, addr string, cut int64) {
		checkRestored(t, addr, writers, cut)
		data.check(t, addr)
	}
	t.Run("the standby", func(t *testing.T) { check(t, standby.RESP(0), endedAt) })
	backupCut := int64(0)
	for _, r := range archives.Records(t, dir) {
		if r.Name == backupName {
			backupCut = r.Cut
		}
	}
	t.Run("the backup", func(t *testing.T) { check(t, restore(t, dir, 1 /* shapeIndex */, "--backup", backupName), backupCut) })
	for name, cut := range map[string]int64{"during the copy": copyingAt, "after the hand-off": handedOffAt} {
		t.Run(name, func(t *testing.T) { check(t, restore(t, dir, 1 /* shapeIndex */, "--at", backup.TimeText(cut)), cut) })
	}
}
