package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// Some runs briefly freeze single groups in the middle of transactions, moves and backups. The usual checks then show
// that a refused write has no effect, and that all work in progress completes.

const (
	// freezeEvery is the interval between two turns of the freezer.
	freezeEvery = 50 * time.Millisecond
	// A turn freezes a group with a probability of 1/freezeOdds.
	freezeOdds    = 10
	frozenTimeMax = 800 * time.Millisecond
	// Only seeds that are multiples of freezeSeeds have freezes.
	freezeSeeds = 13
)

// freezer freezes and thaws groups.
type freezer struct {
	w *world
	// rng is separate from the world's, so that freezes do not change other random choices.
	rng    *rand.Rand
	thawAt map[raft.GroupID]time.Duration
}

// beginFreezes freezes groups at random until the faults end. It does nothing for most seeds.
func (w *world) beginFreezes() {
	if w.options.Seed%freezeSeeds != 0 {
		return
	}
	f := &freezer{w: w, rng: rand.New(rand.NewPCG(w.options.Seed, 0x66726565)),
		thawAt: make(map[raft.GroupID]time.Duration)}
	w.every(func() time.Duration { return freezeEvery }, f.turn)
}

// turn asks a random node to thaw the groups whose time is up, and sometimes to freeze a group. The requests only
// succeed at the group's leader.
func (f *freezer) turn() {
	w := f.w
	n := w.nodes[f.rng.IntN(len(w.nodes))]
	if w.done || !n.up() || n.pausedUntil > w.now || n.host == nil || n.control.shardMap == nil {
		return
	}
	for _, g := range n.control.shardMap.Groups {
		q := &flotillav1.CloseRequest{ClusterId: clusterID, Group: uint64(g.ID), Backup: protocol.Frozen}
		closure := n.kv.Closure(g.ID)
		switch frozen := closure != nil; {
		case g.ID == raft.ConfigGroup || n.kv.GroupLevel(g.ID) < protocol.Serving:
			continue
		case frozen && w.now >= f.thawAt[g.ID] && closure.GetName() == protocol.Frozen:
			// A thaw has two steps. This one marks the group as thawing.
			q.Reason = flotillav1.Closure_FREEZE
			q.Backup = protocol.Thawing
		case frozen && w.now >= f.thawAt[g.ID]:
			q.Backup = closure.GetName()
			q.Step = flotillav1.CloseRequest_THAW
			w.counts.Thaws++
		case !frozen && w.phase == phaseFaulty && f.rng.IntN(freezeOdds) == 0:
			q.Reason = flotillav1.Closure_FREEZE
			f.thawAt[g.ID] = w.now + time.Duration(f.rng.Int64N(int64(frozenTimeMax)))
		default:
			continue
		}
		w.note("close", n.num, uint64(g.ID), uint64(q.GetStep()), q.String)
		n.closeGroup(q)
	}
	n.runUntilIdle()
}

// closeGroup proposes a CloseRequest without waiting for the response.
func (n *node) closeGroup(q *flotillav1.CloseRequest) {
	n.callBackup(func(ctx context.Context, service flotillav1.BackupServer) { _, _ = service.Close(ctx, q) })
}

// callBackup passes the node's Backup service to the function call. The context is already canceled, so the RPC does
// not wait for a response.
func (n *node) callBackup(call func(context.Context, flotillav1.BackupServer)) {
	var service backupService
	n.kv.RegisterBackup(&service, func() shardkv.Copies { return backupSource{n.host} })
	canceledCtx, cancel := context.WithCancel(context.Background())
	cancel()
	call(canceledCtx, service.BackupServer)
}

// backupSource implements shardkv.Copies for a cluster without archives.
type backupSource struct{ *multiraft.Host }

func (backupSource) KeepLog(*flotillav1.KeepLogRequest) error { return nil }

// backupService captures the service that a server registers.
type backupService struct{ flotillav1.BackupServer }

// RegisterService implements grpc.ServiceRegistrar.
func (s *backupService) RegisterService(_ *grpc.ServiceDesc, service any) {
	if backup, isBackup := service.(flotillav1.BackupServer); isBackup {
		s.BackupServer = backup
	}
}
