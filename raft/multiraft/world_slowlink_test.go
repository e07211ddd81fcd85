package multiraft

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// slowLink limits the bandwidth to one node. Messages and snapshots have separate limits, because they use separate
// connections. A nil *slowLink means no limit.
type slowLink struct {
	w  *world
	to raft.NodeID
	// messageRate is the bandwidth for messages, in bytes per second.
	messageRate int64
	// snapshotRate is the bandwidth for snapshots, in bytes per second.
	snapshotRate int64
	// idleAt is when the messages in flight will have arrived.
	idleAt time.Time

	// streams holds the unfinished snapshot streams, and running is the one that was resumed last.
	streams []*slowStream
	running *slowStream
}

// slowStream is a host's snapshot stream. It is a coroutine, and runs only when the world resumes it.
type slowStream struct {
	advance  func() (time.Duration, bool)
	yield    func(time.Duration) bool
	resumeAt time.Time
}

// send queues messages. Each is transmitted after the ones before it.
func (l *slowLink) send(from raft.NodeID, ms []raft.Message) {
	if l.idleAt.Before(l.w.now) {
		l.idleAt = l.w.now
	}
	for _, m := range ms {
		bytes := int64(64)
		if a, ok := m.Body.(*raft.AppendEntries); ok {
			for i := range a.Entries {
				bytes += int64(len(a.Entries[i].Data))
			}
		}
		l.idleAt = l.idleAt.Add(time.Duration(bytes * int64(time.Second) / l.messageRate))
		l.w.inFlight = append(l.w.inFlight, packet{l.idleAt, from, l.to, l.w.nodes[l.to].boot, []raft.Message{m}})
	}
}

// delayChunk pauses the running stream for the time that a snapshot chunk needs to reach the node.
func (l *slowLink) delayChunk(to raft.NodeID, chunk []byte) {
	if l != nil && to == l.to && len(chunk) > 0 {
		l.running.yield(time.Duration(int64(len(chunk)) * int64(time.Second) / l.snapshotRate))
	}
}

// startStream starts a host's snapshot stream as a coroutine. It implements Options.Go.
func (l *slowLink) startStream(stream func()) {
	s := &slowStream{resumeAt: l.w.now}
	s.advance, _ = iter.Pull(func(yield func(time.Duration) bool) {
		s.yield = yield
		stream()
	})
	l.streams = append(l.streams, s)
}

// run resumes the streams whose current chunk has arrived.
func (l *slowLink) run() {
	if l == nil {
		return
	}
	for _, s := range slices.Clone(l.streams) {
		if l.w.now.Before(s.resumeAt) {
			continue
		}
		l.running = s
		delay, hasMore := s.advance()
		s.resumeAt = l.w.now.Add(delay)
		if !hasMore {
			l.streams = slices.DeleteFunc(l.streams, func(other *slowStream) bool { return other == s })
		}
	}
}

// logBudget is Limits.LogKeepBytes in these tests.
const logBudget = 256 << 10

// newSlowLinkWorld returns a world whose node 3 has been away, and now needs a snapshot that takes four seconds to
// transmit.
func newSlowLinkWorld(t *testing.T) *world {
	link := &slowLink{to: 3, messageRate: 1 << 20, snapshotRate: 1 << 20}
	w := newWorld(t, 3, func(o *Options) {
		o.Limits.LogKeepBytes = logBudget
		o.Timing.FlushAfter = time.Second
		o.Go = link.startStream
	})
	link.w = w
	w.link = link
	w.group(2, 1 /* preferred */, 1, 2, 3)
	w.mustPropose(2, "first")
	w.crash(3)
	for i := range 64 {
		w.mustPropose(2, fmt.Sprintf("%d=%s", i, strings.Repeat("v", 64<<10)))
	}
	w.run(3 * time.Second)
	w.startNode(3)
	return w
}

// runUnderLoad runs the world with 400 KB of writes per second until the condition holds. It fails the test after the
// timeout.
func (w *world) runUnderLoad(timeout time.Duration, description string, condition func() bool) {
	w.t.Helper()
	command := []byte("load=" + strings.Repeat("v", 4000))
	for end := w.now.Add(timeout); !condition(); w.run(10 * time.Millisecond) {
		if !w.now.Before(end) {
			w.dump()
			w.t.Fatalf("not within %v: %s", timeout, description)
		}
		w.nodes[1].host.Propose(2, command, func(r Result) {
			if r.Err != nil {
				w.t.Errorf("a write failed: %v", r.Err)
			}
		})
	}
}

func (w *world) logBytes(id raft.NodeID) int64 { return totalBytes(w.nodes[id].store.Sizes()) }

// A node needs a snapshot over a slow link, while its group takes writes and keeps little of its log. The entries
// written during the snapshot exceed the log's budget. They must be kept anyway, or the node would need one snapshot
// after another.
func TestASnapshotLandsThoughLittleOfTheLogIsKept(t *testing.T) {
	w := newSlowLinkWorld(t)
	installedCount := func() uint64 { return w.nodes[3].host.Stats().SnapshotsInstalled }
	w.runUnderLoad(10*time.Second, "the snapshot is installed", func() bool { return installedCount() == 1 })
	if lag := w.appliedIndex(1, 2) - w.appliedIndex(3, 2); lag*4000 < 4*logBudget {
		t.Fatalf("only %d commands were written during the snapshot, too few to prove anything", lag)
	}
	w.runUnderLoad(10*time.Second, "node 3 has caught up", func() bool { return w.appliedIndex(1, 2) <= w.appliedIndex(3, 2)+1 })
	end := w.now.Add(5 * time.Second)
	w.runUnderLoad(6*time.Second, "five seconds are over", func() bool { return w.now.After(end) })
	if n := installedCount(); n != 1 {
		t.Errorf("the follower has installed %d snapshots, want 1", n)
	}
	if keptBytes := w.logBytes(1); keptBytes > 4*logBudget {
		t.Errorf("the log keeps %d bytes for a node that has caught up", keptBytes)
	}
	w.waitForAgreement(2, w.nodes[1].machines[2].count)
}

// A node that has its snapshot but keeps falling behind must not prevent log compaction.
func TestTheLogIsNotKeptForAReplicaThatFallsBehind(t *testing.T) {
	w := newSlowLinkWorld(t)
	w.link.messageRate = 100 << 10 // This is a quarter of the write rate.
	w.runUnderLoad(10*time.Second, "the snapshot is installed", func() bool { return w.nodes[3].host.Stats().SnapshotsInstalled == 1 })
	w.runUnderLoad(catchUpTimeout+5*time.Second, "the log is compacted", func() bool { return w.logBytes(1) < 4*logBudget })
}

// Here, sending a snapshot takes longer than a leader's term. The snapshot's content is committed, so it is installed
// although another node leads by then.
func TestASnapshotOutlivesItsLeader(t *testing.T) {
	w := newSlowLinkWorld(t)
	for range 10 {
		leader := w.leader(2)
		if err := w.nodes[leader].host.Transfer(2, raft.ReplicaID(3-leader)); err != nil {
			t.Fatal(err)
		}
		w.run(3 * time.Second)
	}
	if w.nodes[3].host.Stats().SnapshotsInstalled == 0 {
		w.dump()
		t.Errorf("a snapshot that takes 4 s was not installed within 30 s")
	}
}

// While the old leader's snapshot is in transit, the new leader offers its own with each heartbeat. The follower must
// refuse it, because the new leader's log has the remaining entries.
func TestANewLeaderSendsNoSecondSnapshot(t *testing.T) {
	w := newSlowLinkWorld(t)
	w.run(time.Second)
	w.nodes[2].host.opts.Limits.LogKeepBytes = 64 << 20
	if err := w.nodes[1].host.Transfer(2, 2); err != nil {
		t.Fatal(err)
	}
	w.until("node 2 leads", func() bool { return w.leader(2) == 2 })
	w.mustPropose(2, "after the first snapshot")
	if n := w.nodes[3].host.Stats().SnapshotsInstalled; n != 0 {
		t.Fatalf("%d snapshots are already installed, so the test proves nothing", n)
	}
	w.until("the snapshot is installed", func() bool { return w.nodes[3].host.Stats().SnapshotsInstalled == 1 })
	// On a real network, the new leader may offer a snapshot before a heartbeat reply tells it about the installed one.
	// Simulate that offer.
	offer := transport.SnapshotHeader{Group: 2, From: 2, To: 3, Term: 2, Mark: raft.SnapshotMark{Index: 1000, Term: 2}}
	makeOffer := func() error {
		return w.nodes[3].host.HandleSnapshot(t.Context(), 2, offer, func() ([]byte, error) { return nil, io.ErrUnexpectedEOF })
	}
	if err := makeOffer(); !errors.Is(err, ErrSnapshotRefused) {
		t.Errorf("an offer right after the snapshot: %v, want a refusal", err)
	}
	w.run(15 * time.Second)
	if err := makeOffer(); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a later offer: %v, want the follower to read it", err)
	}
	if n := w.nodes[3].host.Stats().SnapshotsInstalled; n != 1 {
		t.Errorf("the follower has installed %d snapshots, want 1", n)
	}
	w.waitForAgreement(2, w.nodes[2].machines[2].count)
	if keptBytes := w.logBytes(2); keptBytes > 0 {
		t.Errorf("the new leader still keeps %d bytes of log", keptBytes)
	}
}

// After a snapshot that took half a minute, the follower is away for longer than catchUpTimeout. The leader must still
// keep the log for it.
func TestTheLogIsKeptLongerAfterALongSnapshot(t *testing.T) {
	w := newSlowLinkWorld(t)
	w.link.snapshotRate = 128 << 10
	w.run(25 * time.Second)
	w.link.messageRate = 10 << 10
	w.runUnderLoad(15*time.Second, "the snapshot is installed", func() bool { return w.nodes[3].host.Stats().SnapshotsInstalled == 1 })
	w.crash(3)
	w.run(catchUpTimeout + 5*time.Second)
	w.link.messageRate = 1 << 20
	w.link.idleAt = w.now
	w.inFlight = nil
	w.startNode(3)
	w.run(10 * time.Second)
	if w.appliedIndex(3, 2) != w.appliedIndex(1, 2) || w.nodes[1].host.Stats().SnapshotsSent != 1 {
		t.Errorf("the follower has applied %d entries of %d; want all of them, after exactly one snapshot", w.appliedIndex(3, 2), w.appliedIndex(1, 2))
	}
}

// The leader changes late during a snapshot. The new leader must still have the entries written since the snapshot
// began.
func TestFollowersKeepTheLogAfterASnapshot(t *testing.T) {
	w := newSlowLinkWorld(t)
	w.link.snapshotRate = 512 << 10
	limits := &w.nodes[2].host.opts.Limits
	limits.LogKeepBytes = 64 << 20
	limits.FollowerKeepBytes = 1
	end := w.now.Add(6 * time.Second)
	w.runUnderLoad(7*time.Second, "six seconds are over", func() bool { return w.now.After(end) })
	w.run(100 * time.Millisecond)
	if err := w.nodes[1].host.Transfer(2, 2); err != nil {
		t.Fatal(err)
	}
	w.run(30 * time.Second)
	if n := w.nodes[3].host.Stats().SnapshotsInstalled; n != 1 || w.appliedIndex(3, 2) != w.appliedIndex(2, 2) {
		t.Errorf("after %d snapshots the follower has applied %d entries of %d", n, w.appliedIndex(3, 2), w.appliedIndex(2, 2))
	}
}
