package node

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node/internal/findings"
	"github.com/flotilla-kv/flotilla/node/internal/probation"
	"github.com/flotilla-kv/flotilla/raft"
)

func (cl *world) createSingleNode() testNode {
	return cl.createClusterAs(1, cluster.Shape{Shards: 2, Groups: 1, Replicas: 1})[0]
}

func (n testNode) restart() testNode {
	n.stop()
	n = n.cl.start(n.index)
	n.cl.WaitReady(n.index)
	return n
}

// damageLog finds value in the node's log files, and overwrites its first byte.
func (n testNode) damageLog(t *testing.T, value []byte) {
	for _, path := range succeed(filepath.Glob(filepath.Join(n.dir(), "log", "segments", "*.log")))(t) {
		if offset := bytes.Index(succeed(os.ReadFile(path))(t), value); offset >= 0 {
			f := succeed(os.OpenFile(path, os.O_WRONLY, 0))(t)
			_, err := f.WriteAt([]byte("A"), int64(offset))
			succeed(0, errors.Join(err, f.Close()))(t)
		}
	}
}

// keepValueInLogs creates a cluster of three nodes, stops the third, and writes value. It restarts the other two, so that
// the entry is in an older log file, and returns them. They keep the entry because the third node still needs it.
func (cl *world) keepValueInLogs(t *testing.T, value []byte) []testNode {
	nodes := cl.createClusterAs(3, cluster.Shape{Shards: 2, Groups: 1})
	nodes[2].stop()
	succeed(nodes[0].client().Put(t.Context(), "k", value))(t)
	time.Sleep(time.Second) // Let the follower apply the write.
	return []testNode{nodes[0].restart(), nodes[1].restart()}
}

func (n testNode) hasRepairedItsLog() bool {
	return slices.ContainsFunc(n.damage.After(0), func(f findings.Finding) bool { return strings.HasSuffix(f.Text, ".log is repaired") })
}

func TestALeaderMeetsDamageInItsLog(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		value := []byte("a value in the log")
		nodes := cl.keepValueInLogs(t, value)
		for _, n := range nodes {
			n.damageLog(t, value)
		}
		cl.start(2)
		cl.Settle()
		wait.For(t, "the repair", func() bool { return slices.ContainsFunc(nodes, testNode.hasRepairedItsLog) })
		if !nodes[0].stores.checker.LastPass().Began.IsZero() {
			t.Error("the repair has waited for the background check")
		}
		nodes[0].stop()
		succeed(nodes[1].client().Put(t.Context(), "other", nil))(t)
	})
}

func TestAMajorityStartsWithDamagedLogs(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		value := []byte("a value in the log")
		for _, n := range cl.keepValueInLogs(t, value) {
			time.Sleep(5 * time.Second) // Let the node apply its whole log.
			n.stop()
			n.damageLog(t, value)
			n = cl.start(n.index)
			if !n.hasRepairedItsLog() {
				t.Fatalf("the node has not repaired its log: the log was cut is %v, and the findings are %v", n.stores.log.Cut(), n.damage.After(0))
			}
			if item := succeed(n.client().Get(t.Context(), "k"))(t); !bytes.Equal(item.Value, value) {
				t.Errorf("read %q, want %q", item.Value, value)
			}
		}
	})
}

func TestARunningNodeRepairsItsLog(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n, value := cl.createSingleNode(), []byte("a value in the log")
		succeed(n.client().Put(t.Context(), "k", value))(t)
		n.kill()
		n = cl.start(0) // The entry is now neither in the log's memory nor in a table.
		cl.Settle()
		n.damageLog(t, value)
		pass := succeed(n.stores.checker.Check(t.Context(), 0 /* all groups */, nil))(t)
		if len(pass.Problems) != 1 || !pass.Problems[0].Repaired {
			t.Fatalf("the check has found %+v, want one repaired problem", pass)
		}
		n.kill()
		n = cl.start(0)
		item := succeed(n.client().Get(t.Context(), "k"))(t)
		if !bytes.Equal(item.Value, value) || n.stores.log.Cut() || !n.stores.checker.LastPass().Ended.Equal(pass.Ended) {
			t.Errorf("after a crash, the value is %q, log cut is %v, and the last check is %+v; want the old value, no cut, and the earlier check", item.Value, n.stores.log.Cut(), n.stores.checker.LastPass())
		}
	})
}

// After a disk error, a node is put on probation and checks all its files, even if it restarts twice. As the only node of
// its cluster, it must still serve.
func TestADiskErrorIsRemembered(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.createSingleNode()
		n.storeFailed(errors.New("a sync has failed"))
		<-n.Failed()
		n = n.restart().restart()
		wait.For(t, "the probation and a check of all files", func() bool {
			warnings := strings.Join(cl.Status().Warnings, "\n")
			return strings.Contains(warnings, "it reported a disk error") && n.view.OnProbation(n.id()) && n.probation.DiskErrorWarnings() == nil
		})
		failedAt := time.Now().Add(-time.Duration(n.failures.Report()[0].AgeMs) * time.Millisecond)
		if lastCheck := n.stores.checker.LastPass(); lastCheck.Began.Sub(failedAt).Abs() > 30*time.Second {
			t.Errorf("the files were checked at %v, after a failure at %v", lastCheck.Began, failedAt)
		}
		succeed(n.client().Put(t.Context(), "k", nil))(t)
	})
}

// Damage in several replicas within one probation.DamageEpisode counts as a single failure.
func TestDamageCountsTowardProbation(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		for want := 1; want <= 2; want++ {
			for group := range raft.GroupID(5) {
				n.replicaDamaged(raft.ReplicaKey{Group: 2 + group, Replica: 1})
				time.Sleep(time.Second)
			}
			time.Sleep(probation.DamageEpisode)
			if got := n.failures.Report(); len(got) != want {
				t.Fatalf("the failures are %v, want %d", got, want)
			}
		}
	})
}

// A file that cannot be repaired counts as a new failure again and again.
func TestAFileBeyondRepairKeepsCounting(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.add()
		path := filepath.Join(n.dir(), "state", "FORMAT")
		succeed(0, errors.Join(os.Remove(path), os.Mkdir(path, 0o700)))(t)
		succeed(n.stores.checker.Check(t.Context(), 0 /* all groups */, nil))(t)
		time.Sleep(3 * probation.FaultEvery)
		if got := n.failures.Report(); len(got) < 2 || !got[len(got)-1].Severe || len(n.stores.checker.Problems()) != 1 {
			t.Errorf("the failures are %v, and the problems %v; want repeated severe failures and one problem", got, n.stores.checker.Problems())
		}
	})
}
