package multiraft

import (
	"context"
	"iter"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// tasks runs the blocking functions of a world's hosts as coroutines.
type tasks struct {
	paused []func() (struct{}, bool)
	// yield pauses the running task. It is nil between tasks.
	yield func(struct{}) bool
}

func (ts *tasks) start(f func()) {
	resume, _ := iter.Pull(func(yield func(struct{}) bool) {
		ts.yield = yield
		f()
	})
	ts.paused = append(ts.paused, resume)
}

func (ts *tasks) resumeAll() {
	due := ts.paused
	ts.paused = nil
	for _, resume := range due {
		if _, isUnfinished := resume(); isUnfinished {
			ts.paused = append(ts.paused, resume)
		}
		ts.yield = nil
	}
}

// sleep returns when the world's time has advanced by d. A task yields meanwhile. If the test itself is the caller, it
// steps the world.
func (w *world) sleep(ctx context.Context, d time.Duration) error {
	yield := w.tasks.yield
	for end := w.now.Add(d); w.now.Before(end) && ctx.Err() == nil; {
		if yield == nil {
			w.step()
		} else {
			yield(struct{}{})
			w.tasks.yield = yield
		}
	}
	return ctx.Err()
}

// withPeers lets hosts read each other's checkpoints.
func withPeers(o *Options) {
	w := o.Transport.(*worldNode).w
	o.Go = w.tasks.start
	o.Sleep = w.sleep
	o.Peers = func(id raft.NodeID) transport.Checkpoints { return worldPeer{w, id} }
}

// worldPeer calls another host after a delay.
type worldPeer struct {
	w  *world
	id raft.NodeID
}

// reach waits for the simulated network delay, and returns the peer's host.
func (p worldPeer) reach(ctx context.Context) (*Host, error) {
	if err := p.w.sleep(ctx, 5*time.Millisecond); err != nil {
		return nil, err
	}
	if h := p.w.nodes[p.id].host; h != nil {
		return h, nil
	}
	return nil, errNodeDown
}

func (p worldPeer) TakeCheckpoint(ctx context.Context, g raft.GroupID, holder raft.ReplicaID) (raft.Index, error) {
	h, err := p.reach(ctx)
	if err != nil {
		return 0, err
	}
	return h.TakeCheckpoint(ctx, g, holder)
}

func (p worldPeer) ReadCheckpoint(ctx context.Context, c transport.Checkpoint, req transport.PieceRequest) (transport.Piece, error) {
	h, err := p.reach(ctx)
	if err != nil {
		return transport.Piece{}, err
	}
	return h.ReadCheckpoint(ctx, c, req)
}

func (p worldPeer) ReleaseCheckpoint(ctx context.Context, c transport.Checkpoint, outcome transport.Outcome) error {
	h, err := p.reach(ctx)
	if err != nil {
		return err
	}
	return h.ReleaseCheckpoint(ctx, c, outcome)
}
