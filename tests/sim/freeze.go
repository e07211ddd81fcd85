package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// In some runs single groups are frozen for a moment, in the middle of transactions, moves and backups. The usual
// checks then show that a refused write has no effect, and that all which was under way ends.

const (
	freezeEvery = 50 * time.Millisecond // turns of the freezer
	freezeOdds  = 10                    // one turn in so many freezes a group
	frozenMax   = 800 * time.Millisecond
	freezeSeeds = 13 // one seed in so many has freezes
)

// freezer freezes and thaws groups.
type freezer struct {
	w     *world
	rng   *rand.Rand // of its own, so that other decisions stay the same
	until map[raft.GroupID]time.Duration
}

// beginFreezes freezes groups until the faults end, if the seed wants it.
func (w *world) beginFreezes() {
	if w.options.Seed%freezeSeeds != 0 {
		return
	}
	f := &freezer{w: w, rng: rand.New(rand.NewPCG(w.options.Seed, 0x66726565)),
		until: make(map[raft.GroupID]time.Duration)}
	w.every(func() time.Duration { return freezeEvery }, f.turn)
}

// turn asks one node to thaw the groups whose time is up, and perhaps to freeze one. Only a leader can.
func (f *freezer) turn() {
	w := f.w
	n := w.nodes[f.rng.IntN(len(w.nodes))]
	if w.done || !n.up() || n.until > w.now || n.host == nil || n.control.current == nil {
		return
	}
	for _, g := range n.control.current.Groups {
		q := &flotillav1.CloseRequest{ClusterId: clusterID, Group: uint64(g.ID), Backup: protocol.Frozen}
		closure := n.kv.Closure(g.ID)
		switch frozen := closure != nil; {
		case g.ID == raft.ConfigGroup || n.kv.GroupLevel(g.ID) < protocol.Level4:
			continue
		case frozen && w.now >= f.until[g.ID] && n.kv.GroupLevel(g.ID) >= protocol.Level5 && closure.GetName() == protocol.Frozen:
			q.Reason, q.Backup = flotillav1.Closure_FREEZE, protocol.Thawing
		case frozen && w.now >= f.until[g.ID]:
			q.Backup = closure.GetName()
			q.Step = flotillav1.CloseRequest_THAW
			w.counts.Thaws++
		case !frozen && w.phase == phaseFaulty && f.rng.IntN(freezeOdds) == 0:
			q.Reason = flotillav1.Closure_FREEZE
			f.until[g.ID] = w.now + time.Duration(f.rng.Int64N(int64(frozenMax)))
		default:
			continue
		}
		w.note("close", n.place, uint64(g.ID), uint64(q.GetStep()), q.String)
		n.closeGroup(q)
	}
	n.settle()
}

// closeGroup proposes a step, and does not wait for the answer.
func (n *node) closeGroup(q *flotillav1.CloseRequest) {
	n.callBackup(func(ended context.Context, service flotillav1.BackupServer) { _, _ = service.Close(ended, q) })
}

// callBackup passes the node's Backup service to call, with a context that has ended. So nothing waits for an answer.
func (n *node) callBackup(call func(context.Context, flotillav1.BackupServer)) {
	var service backupService
	n.kv.RegisterBackup(&service, func() shardkv.Copies { return n.host })
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	call(ended, service.BackupServer)
}

// backupService gets the service that a server registers.
type backupService struct{ flotillav1.BackupServer }

// RegisterService implements grpc.ServiceRegistrar.
func (s *backupService) RegisterService(_ *grpc.ServiceDesc, service any) {
	s.BackupServer = service.(flotillav1.BackupServer)
}
