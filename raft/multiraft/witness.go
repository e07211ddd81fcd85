package multiraft

import (
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// mayOverwrite reports whether the leader may send its state to a follower now, and whether witnesses have confirmed
// all of it. It makes the comparisons that repair.SnapshotCheck asks for.
func (r *replica) mayOverwrite(ctx context.Context, request sendRequest) (isAllowed, isWitnessed bool) {
	h := r.worker.h
	if h.opts.Peers == nil || !r.state.CanBeMarked() {
		return true, false
	}
	defer h.snapshotSender.noteComparing(request)()
	for ctx.Err() == nil && !request.isHeld() {
		var check repair.SnapshotCheck
		action := repair.Refuse
		r.worker.run(func() {
			if r.phase == running {
				check, action = r.repair.snapshotChecks.Next(h.now(), r.group(), request.to)
			}
		})
		switch action {
		case repair.Refuse, repair.Wait:
			return false, false
		case repair.Copy:
			return true, true
		case repair.CopyUnconfirmed, repair.CopyUnmarked:
			r.noteUnconfirmedCopy(action)
			h.log.Info("no other replica can confirm the whole snapshot", "group", r.key.Group, "to", request.to.Replica)
			return true, false
		}
		comparison := request.compare(ctx, statestore.KeyRange{Lo: check.NextKey()})
		follower := repair.Follower{IsVoter: slices.Contains(*r.voters.Load(), request.to.Node), ForRepair: request.forRepair}
		action = check.Step(h.now(), follower, comparison)
		r.worker.run(func() { r.repair.snapshotChecks.Put(request.to.Replica, check) })
		if action != repair.CompareNext {
			break
		}
	}
	return false, false
}

// group returns what the replica knows about the members of its group. Only the worker may call it.
func (r *replica) group() repair.Group {
	g := repair.Group{Status: r.core.Status(), Damage: r.core.Damage(), Alive: make(map[raft.NodeID]bool)}
	for _, m := range g.Status.Membership.All() {
		g.Alive[m.Node] = r.worker.h.alive(m.Node)
	}
	for _, p := range g.Status.Progress {
		g.Alive[p.Member.Node] = r.worker.h.alive(p.Member.Node)
	}
	return g
}
