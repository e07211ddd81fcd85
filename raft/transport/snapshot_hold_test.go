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

func TestChargedBytesDelaySnapshotsOnlyForAWhile(t *testing.T) {
	b, now := newBucket(1000), time.Unix(1000, 0)
	for _, test := range []struct {
		bytes int
		want  time.Duration
	}{{2100, 2 * time.Second}, {1 << 30, chargedDebtMax}} {
		b.charge(now, test.bytes)
		if got, _ := b.take(now, 0); got != test.want {
			t.Errorf("after %d bytes a snapshot waits %v, want %v", test.bytes, got, test.want)
		}
	}
}
