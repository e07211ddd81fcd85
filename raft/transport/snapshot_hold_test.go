package transport

import (
	"context"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestAHeldSnapshotLeavesItsSlotToAnother(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		held, other := testHeader(), testHeader()
		other.Group++
		a := startNode(t, nodeSpec{id: 1})
		b := startNode(t, nodeSpec{id: 2, editOptions: func(o *Options) {
			o.Limits.SnapshotReceivesMax = 1
			o.IsSnapshotHeld = func(key raft.ReplicaKey) bool { return key == raft.ReplicaKey{Group: held.Group, Replica: held.To} }
		}})
		introduce(t, a, b)
		started, release := make(chan struct{}), make(chan struct{})
		b.onSnapshot(func(_ context.Context, _ raft.NodeID, h SnapshotHeader, next func() ([]byte, error)) error {
			if h.Group == held.Group {
				close(started)
				<-release
			}
			_, err := readAll(next)
			return err
		})
		send := func(h SnapshotHeader) error {
			next, _ := chunkSource(3 /* count */, 1000 /* size */)
			return a.SendSnapshot(contextWithDeadline(t), 2, h, next)
		}
		heldResult := make(chan error, 1)
		go func() { heldResult <- send(held) }()
		<-started
		if err := send(other); err != nil {
			t.Errorf("the other snapshot: %v", err)
		}
		close(release)
		if err := <-heldResult; err != nil {
			t.Errorf("the held snapshot: %v", err)
		}
	})
}

func TestASnapshotKeepsItsShareBesideACatchUp(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		a := startNode(t, nodeSpec{id: 1, editOptions: func(o *Options) { o.Limits.SnapshotBytesPerSecond = 1 << 20 }})
		b := startNode(t, nodeSpec{id: 2})
		introduce(t, a, b)
		b.acceptSnapshots()
		next, _ := chunkSource(4 /* count */, 64<<10 /* size */)
		start := time.Now()
		err := a.SendSnapshot(contextWithDeadline(t), 2, testHeader(), func() ([]byte, error) {
			a.ForNode.CountAgainstSnapshots(1 << 30)
			return next()
		})
		if took := time.Since(start); err != nil || took < 2500*time.Millisecond || took > 3*time.Second {
			t.Errorf("256 KiB at a tenth of 1 MiB/s took %v, want 2.5 s; the error is %v", took, err)
		}
	})
}
