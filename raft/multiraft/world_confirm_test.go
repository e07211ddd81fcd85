package multiraft

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// confirmWorld has the group 2 on the nodes 1 to 3. Node 1 leads it, and sends a snapshot of several chunks to a learner on
// node 4. A witness needs a read for each record.
type confirmWorld struct {
	*world
	// readBytes counts what each node has read for the others, and pacedReads how often it was allowed to pause.
	readBytes  map[raft.NodeID]int64
	pacedReads int
	// beforeRead, if set, is called before a node reads a piece.
	beforeRead func(ctx context.Context, id raft.NodeID)
	// isHeld holds the snapshot after its first chunk, and isBusy makes node 4 turn it down.
	isHeld, isBusy bool
	// offers counts the snapshots that were begun.
	offers int
}

const confirmRecords, confirmValueBytes = 12, statestore.ChunkBytes / 5

func newConfirmWorld(t *testing.T, tune ...func(*Options)) *confirmWorld {
	w := &confirmWorld{readBytes: make(map[raft.NodeID]int64)}
	w.world = newWorld(t, 4, func(o *Options) {
		withPeers(o)
		peers := o.Peers
		o.Peers = func(id raft.NodeID) transport.Checkpoints { return countedPeer{peers(id), w, id} }
		o.Transport = countedTransport{o.Transport, w}
		o.Limits.CompareBytes = confirmValueBytes
		o.SnapshotLearners = func() bool { return true }
		o.IsHeld = func(raft.ReplicaKey) bool { return w.isHeld && w.received() > 0 }
		for _, f := range tune {
			f(o)
		}
	})
	w.haltOnDamage = true
	w.group(2, 1 /* preferred */, 1, 2, 3)
	for i := range confirmRecords {
		w.mustPropose(2, fmt.Sprint(i, "=", strings.Repeat("x", confirmValueBytes)))
	}
	w.mustPropose(2, "z=v")
	w.idle(15 * time.Second)
	return w
}

type countedPeer struct {
	transport.Checkpoints
	w  *confirmWorld
	id raft.NodeID
}

func (p countedPeer) ReadCheckpoint(ctx context.Context, c transport.Checkpoint, req transport.PieceRequest) (transport.Piece, error) {
	if p.w.beforeRead != nil && req.BytesMax > 0 {
		p.w.beforeRead(ctx, p.id)
	}
	piece, err := p.Checkpoints.ReadCheckpoint(ctx, c, req)
	p.w.readBytes[p.id] += piece.Bytes
	if req.Paced {
		p.w.pacedReads++
	}
	return piece, err
}

type countedTransport struct {
	Transport
	w *confirmWorld
}

func (c countedTransport) SendSnapshot(ctx context.Context, to raft.NodeID, h transport.SnapshotHeader, next func() ([]byte, error)) error {
	if c.w.offers++; c.w.isBusy {
		return transport.ErrSnapshotBusy
	}
	return c.Transport.SendSnapshot(ctx, to, h, next)
}

func (w *confirmWorld) addLearner() {
	w.startOn(4, ReplicaSpec{Group: 2, Replica: 4})
	m := w.statusOf(1).Membership
	w.nodes[1].host.ChangeMembership(2, m.Epoch, m.Voters, []raft.Member{{Replica: 4, Node: 4}}, func(error) {})
}

func (w *confirmWorld) received() (bytes int64) {
	if h := w.nodes[4].host; h != nil {
		for _, p := range h.arrivals.list() {
			bytes += p.Received
		}
	}
	return bytes
}

// recordsRead returns how many of the large records the given nodes have read.
func (w *confirmWorld) recordsRead(ids ...raft.NodeID) (records int64) {
	for _, id := range ids {
		records += w.readBytes[id] / confirmValueBytes
	}
	return records
}

// wantConfirmed waits for the learner's copy, and checks that it is right and marks nobody.
func (w *confirmWorld) wantConfirmed(offers int) {
	w.t.Helper()
	w.until("the snapshot is installed", func() bool { return w.nodes[4].host.Stats().SnapshotsInstalled > 0 })
	value, _, _ := w.stateOf(4).Get([]byte("kz"))
	isMarked := slices.ContainsFunc(w.nodeIDs, func(id raft.NodeID) bool { return w.stateOf(id).Unconfirmed() })
	if string(value) != "v" || isMarked || w.offers != offers {
		w.t.Errorf("got kz=%q after %d offers, and marks: %t; want v after %d, and none", value, w.offers, isMarked, offers)
	}
}

func (w *confirmWorld) wantNoViews() {
	w.t.Helper()
	for _, id := range w.nodeIDs {
		if kept := len(w.nodes[id].host.views.kept); kept > 0 {
			w.t.Errorf("node %d keeps %d views", id, kept)
		}
	}
}

func TestOneWitnessReadsASnapshotOnce(t *testing.T) {
	w := newConfirmWorld(t)
	defer w.writeAllTheTime()()
	w.addLearner()
	w.wantConfirmed(1)
	if w.recordsRead(2) != confirmRecords || w.recordsRead(3, 4) != 0 {
		t.Errorf("the nodes have read these bytes: %v, want the state once at node 2", w.readBytes)
	}
	w.run(100 * time.Millisecond)
	w.wantNoViews()
}

// The wrong record is in the last chunk, and its witness is slower than the stream.
func TestAWrongReplicaIsRepairedAndNotCopied(t *testing.T) {
	for _, wrongNode := range []raft.NodeID{1, 2} {
		w := newConfirmWorld(t)
		w.beforeRead = func(ctx context.Context, _ raft.NodeID) { _ = w.sleep(ctx, 2*parkedPause) }
		w.corrupt(wrongNode, "kz", []byte("w"))
		w.corrupt(wrongNode, "tally", []byte("a wrong last key"))
		w.addLearner()
		w.until("the wrong replica is found", w.stateOf(wrongNode).Different)
		if installed := w.nodes[4].host.Stats().SnapshotsInstalled; installed > 0 {
			t.Errorf("the learner has installed a snapshot that node %d contradicts", wrongNode)
		}
		w.beforeRead = nil
		w.idle(10 * time.Second)
		w.wantValues("kz", "v", "v", "v", "v")
	}
}

// The first witness dies so late that the view of the second one would have expired, had it not been read.
func TestAnotherWitnessTakesOver(t *testing.T) {
	w := newConfirmWorld(t)
	w.beforeRead = func(ctx context.Context, _ raft.NodeID) { _ = w.sleep(ctx, viewIdleMax/8) }
	w.addLearner()
	w.idle(viewIdleMax + 10*time.Second)
	if read := w.recordsRead(2, 3); read == confirmRecords {
		t.Fatal("the witnesses have already read everything")
	}
	w.crash(2)
	w.wantConfirmed(1)
	if read := w.recordsRead(2, 3); read != confirmRecords {
		t.Errorf("the witnesses have read %d records, want %d", read, confirmRecords)
	}
}

func TestAWitnessGivesUpAViewThatFillsItsDisk(t *testing.T) {
	for _, c := range []struct{ isFull, pinsTooMuch bool }{{true, true}, {true, false}, {false, true}} {
		w := newConfirmWorld(t)
		w.nodes[2].host.SpareRoom(c.isFull)
		w.nodes[2].host.opts.PinsTooMuch = func() bool { return c.pinsTooMuch }
		w.beforeRead = func(ctx context.Context, _ raft.NodeID) { _ = w.sleep(ctx, viewIdleMax/8) }
		w.addLearner()
		w.idle(viewIdleMax / 2)
		w.mustPropose(2, "y=new")
		young := len(w.nodes[2].host.views.kept)
		w.idle(viewIdleMax/2 + 5*time.Second)
		if old := len(w.nodes[2].host.views.kept); young != 1 || (old == 0) != (c.isFull && c.pinsTooMuch) {
			t.Errorf("%+v: node 2 has kept %d young and %d old views", c, young, old)
		}
		w.beforeRead = nil
		w.wantConfirmed(1)
	}
}

func TestASnapshotBeginsAgainIfAllWitnessesLoseTheirViews(t *testing.T) {
	w := newConfirmWorld(t)
	w.addLearner()
	w.until("a chunk has arrived", func() bool { return w.received() > 0 })
	// A replica that is still at the checkpoint would open its view anew.
	w.mustPropose(2, "y=new")
	w.beforeRead = func(ctx context.Context, id raft.NodeID) {
		if w.offers == 1 {
			_ = w.sleep(ctx, 20*time.Millisecond)
			w.nodes[id].host.views.dropReplica(replicaOn(id))
		}
	}
	w.wantConfirmed(2)
}

func TestASnapshotBeginsAgainIfItsSenderOrReceiverDies(t *testing.T) {
	for _, id := range []raft.NodeID{1, 4} {
		w := newConfirmWorld(t)
		w.addLearner()
		w.until("a chunk has arrived", func() bool { return w.received() > 0 })
		w.crash(id)
		w.run(time.Second)
		w.startNode(id)
		w.wantConfirmed(2)
		w.idle(viewIdleMax + 5*time.Second)
		w.wantNoViews()
	}
}

func TestAHeldSnapshotPinsNothingAtItsWitnesses(t *testing.T) {
	w := newConfirmWorld(t)
	w.isHeld = true
	w.addLearner()
	w.idle(3 * time.Second)
	w.wantNoViews()
	if received := w.received(); received != statestore.ChunkBytes {
		t.Fatalf("the learner has %d bytes, want one chunk", received)
	}
	// The digests outlast the witnesses.
	w.mustPropose(2, "0=new")
	w.idle(2 * viewIdleMax)
	w.crash(2)
	w.crash(3)
	w.isHeld = false
	w.wantConfirmed(1)
}

// The witnesses lose their views before their first read.
func TestAHoldDoesNotCountAsTheAbsenceOfAWitness(t *testing.T) {
	w := newConfirmWorld(t)
	defer w.writeAllTheTime()()
	w.nodes[1].host.opts.IsHeld = func(raft.ReplicaKey) bool { return w.isHeld && w.offers > 0 }
	w.beforeRead = func(ctx context.Context, id raft.NodeID) {
		_ = w.sleep(ctx, time.Second)
		w.nodes[id].host.views.dropReplica(replicaOn(id))
	}
	w.isHeld = true
	w.addLearner()
	w.idle(repair.WitnessTimeout + 5*time.Second)
	w.isHeld, w.beforeRead = false, nil
	w.wantConfirmed(2)
	if read := w.recordsRead(2, 3); read != confirmRecords {
		t.Errorf("the witnesses have read %d records, want %d", read, confirmRecords)
	}
}

func TestABusyReceiverCostsNoReadsAndNoViews(t *testing.T) {
	w := newConfirmWorld(t)
	// Node 3 reaches each checkpoint after the offer has ended.
	w.nodes[3].syncTime = 300 * time.Millisecond
	w.isBusy = true
	w.addLearner()
	w.run(10 * time.Second)
	if views := len(w.nodes[3].host.views.kept); w.offers < 5 || views > 1 || w.recordsRead(2, 3) > 0 {
		t.Errorf("after %d offers node 3 keeps %d views, and the nodes have read these bytes: %v", w.offers, views, w.readBytes)
	}
}

func TestABusyReceiverIsAskedLessAndLessOften(t *testing.T) {
	w := newConfirmWorld(t)
	w.isBusy = true
	w.addLearner()
	w.idle(2 * time.Minute)
	if w.offers > 25 {
		t.Errorf("got %d offers in two minutes, want at most 25", w.offers)
	}
	w.isBusy = false
	offers := w.offers
	w.idle(busyPauseMax)
	if w.offers != offers+1 {
		t.Errorf("got %d offers in the longest pause, want 1", w.offers-offers)
	}
}

// The checkpoint fails, so the applier has opened no snapshot, which would drain the buffer too.
func TestASenderDrainsTheWriteBufferBeforeItsCheckpoint(t *testing.T) {
	w := newConfirmWorld(t)
	states, err := statestore.Open(statestore.Options{
		Dir: "state", FS: vfs.NewMem(), Logger: slog.New(slog.DiscardHandler), OnFatal: func(err error) { t.Error(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer states.Close()
	follower, _ := w.nodes[2].host.find(2)
	follower.state = states.Replica(follower.key)
	b := follower.state.NewBatch()
	defer b.Close()
	b.Set([]byte("k"), []byte("v"))
	b.SetApplied(1, 1, w.statusOf(1).Membership)
	if err := b.Commit(); err != nil || follower.state.BufferedBytes() == 0 {
		t.Fatalf("nothing is buffered (error: %v)", err)
	}
	_, err = w.nodes[2].host.snapshotSender.open(&sendRequest{r: follower}, repair.Plan{Witnesses: make([]raft.Member, 1)})
	if bytes := follower.state.BufferedBytes(); !errors.Is(err, repair.ErrNotConfirmed) || bytes > 0 {
		t.Errorf("got the error %v with %d buffered bytes, want a failed checkpoint and none", err, bytes)
	}
}

// The leader is marked and a voter is down, so the copy is unconfirmed. A record goes wrong after the comparison.
func TestAnUnconfirmedSnapshotIsCheckedAsFarAsPossible(t *testing.T) {
	w := newConfirmWorld(t)
	if err := w.stateOf(1).SetUnconfirmed(true); err != nil {
		t.Fatal(err)
	}
	w.crash(3)
	w.isBusy = true
	w.addLearner()
	w.until("the snapshot is offered", func() bool { return w.offers > 0 })
	w.corrupt(1, "kz", []byte("w"))
	w.isBusy = false
	w.idle(5 * time.Second)
	if installed := w.nodes[4].host.Stats().SnapshotsInstalled; installed > 0 || w.offers != 2 {
		t.Errorf("%d snapshots were installed after %d offers, want none after 2", installed, w.offers)
	}
}

// A damaged follower that applies the log takes only a snapshot that is newer than its state.
func TestASlowWitnessDoesNotOutlastTheHoldOfADamagedReceiver(t *testing.T) {
	w := newConfirmWorld(t)
	slowedOffer := 0
	w.beforeRead = func(ctx context.Context, _ raft.NodeID) {
		if slowedOffer != w.offers {
			slowedOffer = w.offers
			_ = w.sleep(ctx, 4*time.Second)
		}
	}
	defer w.writeAllTheTime()()
	w.nodes[3].host.opts.Peers = nil // It cannot patch itself.
	w.damage("unused", 3)
	w.until("the snapshot is installed", func() bool { return w.nodes[3].host.Stats().SnapshotsInstalled > 0 })
	if w.stateOf(3).Unconfirmed() {
		t.Error("the copy is unconfirmed")
	}
}
