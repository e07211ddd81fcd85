package sim

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// blockingCaller makes the blocking calls that a node's process needs to compare and patch replicas. Only tasks may use
// it.
type blockingCaller struct {
	n    *node
	proc *process
}

// sleep implements multiraft.Options.Sleep. It also waits for the end of a pause, and fails if the process has ended.
func (c blockingCaller) sleep(ctx context.Context, d time.Duration) error {
	w := c.n.w
	for w.wait(d) && c.n.process == c.proc {
		d = c.proc.pausedUntil - w.now
		if d <= 0 {
			return ctx.Err()
		}
	}
	return errCutOff
}

// peer implements multiraft.Options.Peers.
func (c blockingCaller) peer(id raft.NodeID) transport.Checkpoints { return peerCheckpoints{c, id} }

// peerCheckpoints accesses the checkpoints of another node over the simulated network.
type peerCheckpoints struct {
	blockingCaller
	to raft.NodeID
}

// call runs the function rpc at the peer. The request or the response may be lost.
func (p peerCheckpoints) call(ctx context.Context, rpc func(transport.Checkpoints) error) error {
	w, n := p.n.w, p.n
	if err := p.sleep(ctx, w.upTo(w.profile.delay)); err != nil {
		return err
	}
	isBlocked := func(from, to *node) bool { return w.network.blocked[direction{endpoint(from.num), endpoint(to.num)}] }
	peer := w.find(p.to)
	if peer == nil || !peer.up() || peer.host == nil || peer.pausedUntil > w.now || isBlocked(n, peer) || !peer.admits(n.greeting()) {
		return errCutOff
	}
	rpcErr := rpc(peer.host)
	peer.schedule(0, peer.runUntilIdle)
	if err := p.sleep(ctx, w.upTo(w.profile.delay)); err != nil {
		return err
	}
	if isBlocked(peer, n) {
		return errCutOff
	}
	return rpcErr
}

func (p peerCheckpoints) TakeCheckpoint(
	ctx context.Context, group raft.GroupID, holder raft.ReplicaID,
) (index raft.Index, err error) {
	err = p.call(ctx, func(host transport.Checkpoints) (err error) {
		index, err = host.TakeCheckpoint(ctx, group, holder)
		return err
	})
	return index, err
}

func (p peerCheckpoints) ReadCheckpoint(
	ctx context.Context, c transport.Checkpoint, req transport.PieceRequest,
) (piece transport.Piece, err error) {
	err = p.call(ctx, func(host transport.Checkpoints) (err error) {
		piece, err = host.ReadCheckpoint(ctx, c, req)
		if w := p.n.w; slices.ContainsFunc(piece.Records, func(r transport.Record) bool { return w.wrong.isKey(c.Replica.Group, r.Key) }) {
			w.wrong.onCopyOffered(offeredCopy{sender: w.find(p.to), receiver: p.n, from: c, isPatch: true})
		}
		if piece.Status == transport.PieceHalted {
			p.n.w.wrong.onHalted(c)
		}
		return err
	})
	if err == nil && len(piece.Records) > 0 {
		p.n.onFetched(p.to, c)
	}
	return piece, err
}

func (p peerCheckpoints) ReleaseCheckpoint(ctx context.Context, c transport.Checkpoint, outcome transport.Outcome) error {
	return p.call(ctx, func(host transport.Checkpoints) error { return host.ReleaseCheckpoint(ctx, c, outcome) })
}
