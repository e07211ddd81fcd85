package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// These tests cause the faults of the manual's troubleshooting tables in running clusters. Package tests/alerts shows that
// each concern raises its alert.

// The disk of an adjustableDisk has 100 GiB, so its reserve is 512 MiB.
const (
	plentyOfSpace = 90 << 30
	nearlyFull    = 2 << 30
	belowReserve  = 400 << 20
	noSpace       = 1 << 20
)

// adjustableDisk is the real file system, but reports the free space that a test sets.
type adjustableDisk struct {
	vfs.FS
	free atomic.Uint64
}

func (d *adjustableDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free.Load(), TotalBytes: 100 << 30}, nil
}

// startOnAdjustableDisks makes a cluster of three nodes with two shards in two groups.
func (cl *world) startOnAdjustableDisks() (disks []*adjustableDisk) {
	for i := range 3 {
		disks = append(disks, &adjustableDisk{FS: vfs.Default})
		disks[i].free.Store(plentyOfSpace)
	}
	cl.adjust = func(i int, o *Options) { o.fs = disks[i] }
	cl.createClusterAs(3, cluster.Shape{Shards: 2, Groups: 2})
	return disks
}

// startSlowMove fills the shard of the key {a}, and returns a move of it that has begun to copy and needs 20 s.
func (cl *world) startSlowMove(t *testing.T) (id, from uint64) {
	cl.SetSetting("balancing", "off")
	cl.SetSetting("copy-rate", "128KiB")
	kv := cl.Client(0)
	for i := range 26 {
		key := fmt.Sprint("{a}", i)
		succeed(kv.Put(t.Context(), key, bitrot.Value(key, 100_000)))(t)
	}
	succeed(kv.Put(t.Context(), "{a}last", []byte("original")))(t)
	shard, from := cl.Locate("{a}")
	// The groups are 2 and 3, so this names the other one.
	move := succeed(cl.ClusterClient(0).MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: shard, ToGroup: 2 + 3 - from}))(t)
	wait.For(t, "the move has copied some bytes", func() bool {
		moves := cl.Status().Moves
		return len(moves) == 1 && moves[0].BytesDone > 0
	})
	return move.MoveId, from
}

func TestANearlyFullDiskIsOnlyAWarning(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.startOnAdjustableDisks()[1].free.Store(nearlyFull)
		cl.WaitForConcern(concern.DiskSpaceLow, report.Warning)
		if health := report.Judge(cl.Status(), time.Now()); health.Level != report.Warning {
			t.Errorf("got %v, want no problem, so that status --check succeeds", health.Concerns)
		}
		if size := cl.Metric(1, "flotilla_disk_size_bytes"); size != 100<<30 {
			t.Errorf("the metric gives the disk %v bytes, want 100 GiB", size)
		}
	})
}

func TestConcernsOfFullDisks(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		disks, kv := cl.startOnAdjustableDisks(), cl.Client(0)
		disks[1].free.Store(belowReserve)
		cl.WaitForConcern(concern.DiskSpaceLow, report.Warning)
		succeed(kv.Put(t.Context(), "key", nil))(t)

		disks[2].free.Store(belowReserve)
		cl.WaitForConcern(concern.WritesRefused, report.Problem)
		if _, err := kv.Put(t.Context(), "key", nil); err == nil || !strings.Contains(err.Error(), "no space") {
			t.Errorf("with two disks below the reserve, a write got %v, want no space", err)
		}
		disks[2].free.Store(noSpace)
		cl.WaitForConcern(concern.DiskFull, report.Problem)
	})
}

func TestAMovePausesAtTheDiskReserve(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		disks := cl.startOnAdjustableDisks()
		id, _ := cl.startSlowMove(t)
		disks[1].free.Store(belowReserve)
		time.Sleep(time.Minute)
		if moves := cl.Status().Moves; len(moves) != 1 || moves[0].Phase != "importing" || !strings.Contains(moves[0].WaitingFor, "free disk space on n2") {
			t.Fatalf("got the moves %v, want one that waits for disk space", moves)
		}
		cl.WaitForConcern(concern.Stalled, report.Warning)
		succeed(cl.Client(0).Put(t.Context(), "{a}0", nil))(t)
		disks[1].free.Store(plentyOfSpace)
		if move := cl.WaitMove(id); move.Phase != "done" {
			t.Errorf("with free space, the move ended as %v", move)
		}
	})
}

func TestADrainResumesAMoveThatPausesAtTheDiskReserve(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		disks := cl.startOnAdjustableDisks()
		id, _ := cl.startSlowMove(t)
		disks[1].free.Store(belowReserve)
		time.Sleep(time.Minute)
		cl.WaitForConcern(concern.Stalled, report.Warning)
		cl.adjust = func(_ int, o *Options) { o.fs = disks[0] }
		cl.add()
		cl.SetSetting("copy-rate", "8MiB")
		cl.drain(1)
		if move := cl.WaitMove(id); move.Phase != "done" {
			t.Errorf("after the drain, the move ended as %v", move)
		}
	})
}

func TestConcernOfAFailedMove(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.createClusterAs(1, cluster.Shape{Shards: 2, Groups: 2, Replicas: 1})[0]
		id, from := cl.startSlowMove(t)
		source := n.stores.states.Replica(raft.ReplicaKey{Group: raft.GroupID(from), Replica: 1})
		cl.SetSetting("copy-rate", "1MiB")
		// The source computes a new digest for each attempt, so its data must keep changing.
		for i := 0; len(cl.Status().Moves) > 0; i++ {
			succeed(0, bitrot.Replacing("original", fmt.Sprint("original", i%10))(source))(t)
			time.Sleep(500 * time.Millisecond)
		}
		if move := cl.WaitMove(id); move.Phase != "failed" {
			t.Fatalf("got %v, want a failed move", move)
		}
		cl.WaitForConcern(concern.MoveFailed, report.Warning)
	})
}

func TestConcernOfOverload(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		const readsMax = 100_000
		nodes := cl.createClusterAs(3, cluster.Shape{Shards: 2, Groups: 1})
		host := nodes[cl.Leader(2)].host.Load()
		cl.SetDelay(time.Millisecond) // In virtual time, no read is confirmed before the loop ends.
		for range readsMax + 1000 {
			host.ReadIndex(2, multiraft.ReadOptions{}, func(raft.Index, error) {})
		}
		cl.WaitForConcern(concern.Overloaded, report.Warning)
	})
}

func TestConcernOfShortMemory(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.createSingleNode()
		for i := range 100 {
			client := n.admission.Connect(admit.Redis, fmt.Sprint("client:", i), func() {})
			defer client.Close()
			if client.Reserve(n.admission.Budget().Bytes) == nil {
				t.Fatal("a client got all memory")
			}
		}
		cl.WaitForConcern(concern.MemoryShort, report.Warning)
	})
}

func TestConcernOfTooManyConnections(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.adjust = func(_ int, o *Options) { o.OpenFiles = openfiles.Min }
		cl.createSingleNode()
		for range openfiles.Divide(openfiles.Min).RESP + 1 {
			conn := succeed(cl.Dial(t.Context(), "tcp", cl.RESP(0)))(t)
			defer conn.Close()
		}
		cl.WaitForConcern(concern.ConnectionsRefused, report.Warning)
	})
}

func TestConcernOfADamagedFile(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.createSingleNode()
		path := filepath.Join(n.dir(), "state", "FORMAT")
		succeed(0, errors.Join(os.Remove(path), os.Mkdir(path, 0o700)))(t)
		succeed(n.stores.checker.Check(t.Context(), 0, nil))(t)
		cl.WaitForConcern(concern.FileDamaged, report.Problem)
	})
}

func TestConcernOfAFailingRestartCheck(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		var broken atomic.Bool
		roomy := &adjustableDisk{FS: vfs.Default}
		roomy.free.Store(plentyOfSpace)
		cl.adjust = func(_ int, o *Options) {
			o.fs = roomy
			o.CheckRestart = func() error {
				if broken.Load() {
					return errors.New("a file is missing")
				}
				return nil
			}
		}
		cl.createSingleNode()
		broken.Store(true)
		cl.WaitForConcern(concern.CannotRestart, report.Problem)
		broken.Store(false)
		wait.For(t, "a healthy cluster", func() bool { return report.Judge(cl.Status(), time.Now()).Level == report.OK })
	})
}
