package transport

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/internal/detour"
)

// Large log entries travel on a second connection, the detour, so that they do not delay other groups. The main stream
// carries a numbered placeholder for each such message, its stub. This file merges the two streams again at the receiver.

var (
	errDetourSilent = status.Error(codes.Aborted, "nothing arrives on the connection for large entries")
	errDetourBehind = status.Error(codes.Aborted, "too many messages wait for the connection for large entries")
	errWrongStub    = status.Error(codes.InvalidArgument, "a large entry does not match its stub")
)

// heldBytesMax limits the messages of one peer that wait for its detour.
func (l Limits) heldBytesMax() int {
	if l.AllQueuesBytes == 0 {
		return l.QueueBytes
	}
	return min(l.QueueBytes, l.AllQueuesBytes/4)
}

// pairKey identifies a main stream and its detour.
type pairKey struct {
	from       raft.NodeID
	boot, pair uint64
}

// junctions has the junction of each open pair of streams. Either stream may arrive first.
type junctions struct {
	// mu guards byPair, and the field streams of each junction.
	mu     sync.Mutex
	byPair map[pairKey]*junction
}

// join returns the junction for a stream, which must leave it when it ends.
func (js *junctions) join(t *Transport, key pairKey) *junction {
	js.mu.Lock()
	defer js.mu.Unlock()
	j := js.byPair[key]
	if j == nil {
		j = &junction{t: t, key: key, stubArrived: make(chan struct{}, 1)}
		js.byPair[key] = j
	}
	j.streams++
	return j
}

func (js *junctions) leave(j *junction) {
	js.mu.Lock()
	defer js.mu.Unlock()
	j.streams--
	if j.streams == 0 {
		delete(js.byPair, j.key)
	}
}

// junction passes the messages of a main stream and of its detour to the handler.
type junction struct {
	t       *Transport
	key     pairKey
	streams int
	// stubArrived wakes the detour if it is ahead of the main stream.
	stubArrived chan struct{}
	// progressAt is when the wait for the detour began, or when its connection last had bytes.
	progressAt atomic.Pointer[time.Time]

	// mu guards merger. It is held while the handler runs, so that the handler sees the merger's order.
	mu     sync.Mutex
	merger detour.Merger
}

// fromMain handles a batch of the main stream. It returns an error if the detour has failed, so that the peer opens both
// anew. Batches keep coming then, because a leader sends heartbeats until its entries are acknowledged.
func (j *junction) fromMain(ms []raft.Message, stub uint64) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if stub != 0 && !j.merger.IsWaiting() {
		j.recordProgress()
	}
	j.deliver(j.merger.Pass(ms, stub != 0))
	switch {
	case stub != 0 && stub != j.merger.Stubs():
		return errWrongStub
	case j.merger.HeldBytes() > j.t.opts.Limits.heldBytesMax():
		return errDetourBehind
	case j.merger.IsWaiting() && j.isSilent():
		return errDetourSilent
	case stub != 0:
		wakeup.Send(j.stubArrived)
	}
	return nil
}

// endMain drops the messages that wait, so that the detour cannot deliver them among those of the next main stream.
func (j *junction) endMain() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.merger = detour.Merger{}
}

func (j *junction) recordProgress() { j.progressAt.Store(new(j.t.opts.Clock())) }

func (j *junction) isSilent() bool {
	return j.t.opts.Clock().Sub(*j.progressAt.Load()) > redialAfter*(j.t.opts.Timing.SuspectAfter+j.t.Lateness())
}

// fromDetour handles a batch of the detour. It waits for the stub if the merger needs that.
func (j *junction) fromDetour(ctx context.Context, ms []raft.Message, stub uint64) error {
	if len(ms) != 1 || stub == 0 {
		return errWrongStub
	}
	for !j.tryMerge(ms[0], stub) {
		select {
		case <-j.stubArrived:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (j *junction) tryMerge(m raft.Message, stub uint64) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	switch {
	case stub <= j.merger.Stubs():
		j.deliver(j.merger.Arrive(nil, stub, m))
	case j.merger.ArriveEarly(stub, m):
		j.deliver([]raft.Message{m})
	default:
		return false
	}
	j.recordProgress()
	return true
}

func (j *junction) deliver(ms []raft.Message) {
	if len(ms) > 0 && j.t.ctx.Err() == nil {
		j.t.handler.HandleMessages(j.key.from, ms)
	}
}
