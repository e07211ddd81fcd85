package shardkv

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	grpcstatus "google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// Pull serves the source's side of a shard's move; see the Migration service. The target drives the move. It asks for the
// shard's data in batches called pages (WANT_SCAN), then for what has changed since (WANT_TOUCHED), then for the source to
// stop serving (WANT_HAND_OFF), and finally to delete its data, its copy (WANT_DELETE). A ballot is one replica's checksum
// (digest) of that copy, by which the replicas confirm that the leader's data is intact.
func (s *Server) Pull(ctx context.Context, q *flotillav1.PullRequest) (*flotillav1.PullResponse, error) {
	next := make(chan func(), 1) // At most one step is pending at a time.
	var answer *flotillav1.PullResponse
	s.pull(q, func(f func()) { next <- f }, func(r *flotillav1.PullResponse) { next <- func() { answer = r } })
	for answer == nil {
		select {
		case f := <-next:
			f()
		case <-ctx.Done():
			return nil, grpcstatus.FromContextError(ctx.Err()).Err()
		case <-s.ctx.Done():
			return &flotillav1.PullResponse{Code: flotillav1.Code_UNAVAILABLE, Message: "the node is stopping"}, nil
		}
	}
	s.movePace.beforeSending(ctx, q, answer)
	return answer, nil
}

// PullDirectly is Pull for a server without goroutines: every step runs synchronously. done
// is called once, or never if the host stops.
func (s *Server) PullDirectly(q *flotillav1.PullRequest, done func(*flotillav1.PullResponse)) {
	s.pull(q, func(f func()) { f() }, done)
}

// pullRequest is a request that is being served. It comes from the target of a move, asks for a ballot, or ends a quarantine.
type pullRequest struct {
	*flotillav1.PullRequest
	server *Server
	host   Host
	group  *group
	// runSlow runs a function that may take long.
	runSlow func(func())
	done    func(*flotillav1.PullResponse)
}

func (s *Server) pull(q *flotillav1.PullRequest, runSlow func(func()), done func(*flotillav1.PullResponse)) {
	host, g := s.host.Load(), s.group(raft.GroupID(q.GetGroup()))
	switch {
	case q.GetClusterId() != s.options.ClusterID():
		done(&flotillav1.PullResponse{Code: flotillav1.Code_INVALID, Message: fmt.Sprintf("this is cluster %q, not %q", s.options.ClusterID(), q.GetClusterId())})
		return
	case host == nil || g == nil:
		done(&flotillav1.PullResponse{Code: flotillav1.Code_UNAVAILABLE, Message: s.noReplica(q.GetGroup()).Message})
		return
	case !g.leads() && q.GetWant() != flotillav1.PullRequest_WANT_BALLOT:
		leader, _, _ := host.Leader(g.id)
		done(&flotillav1.PullResponse{Code: flotillav1.Code_NOT_LEADER, LeaderNode: uint64(leader.Node)})
		return
	case g.isBelowServing():
		done(&flotillav1.PullResponse{Code: flotillav1.Code_BUSY, Message: errBelowServing.Error()})
		return
	}
	p := &pullRequest{PullRequest: q, server: s, host: host, group: g, runSlow: runSlow, done: done}
	respondOK := func() { done(&flotillav1.PullResponse{}) }
	switch q.GetWant() {
	case flotillav1.PullRequest_WANT_CANCEL:
		p.propose(machine.MoveCancelExport, respondOK)
	case flotillav1.PullRequest_WANT_TAKE_BACK:
		p.propose(machine.MoveTakeBack, respondOK)
	case flotillav1.PullRequest_WANT_DELETE:
		p.deleteCopy()
	case flotillav1.PullRequest_WANT_BALLOT:
		p.castBallot()
	case flotillav1.PullRequest_WANT_ECHO:
		respondOK()
	case flotillav1.PullRequest_WANT_RELEASE:
		p.whenCurrent(p.release)
	case flotillav1.PullRequest_WANT_BACKLOG:
		p.serveBacklog()
	case flotillav1.PullRequest_WANT_SCAN, flotillav1.PullRequest_WANT_TOUCHED, flotillav1.PullRequest_WANT_HAND_OFF:
		p.servePage()
	default:
		done(&flotillav1.PullResponse{Code: flotillav1.Code_INVALID, Message: "this release does not know that kind of request"})
	}
}

// servePage answers with a page. Before that it commits BeginExport or HandOff, if the request needs
// it.
func (p *pullRequest) servePage() {
	export, known := p.export()
	_, hasDigest := export.Export.Digest()
	sendPage := func() { p.whenConfirmed(func() { p.answer(p.readPage(p.GetFrom())) }) }
	switch {
	case !hasDigest && machine.HasUnreadableKeys(p.group.replica, shardmap.ShardID(p.GetShard())):
		// Without this, each request would read the shard up to the damage again.
		p.refuseUnreadable()
	case !known && p.GetWant() != flotillav1.PullRequest_WANT_SCAN:
		p.whenCurrent(sendPage)
	case !known, export.Export.Failed():
		// If the export has begun but its DigestScan has failed, this entry changes no state and only starts another
		// scan.
		p.propose(machine.MoveBeginExport, sendPage)
	case hasDigest && p.GetWant() == flotillav1.PullRequest_WANT_HAND_OFF && export.Record.State == machine.ShardExporting:
		p.whenConfirmed(p.handOff)
	default:
		sendPage()
	}
}

// export returns the state of the move, or false if this replica has not applied such an export.
func (p *pullRequest) export() (machine.ExportStatus, bool) {
	x, exporting := p.group.machine.currentMoves().FindExport(shardmap.ShardID(p.GetShard()))
	return x, exporting && x.Record.Migration == machine.MigrationID(p.GetMigration())
}

// whenCurrent calls the function proceed when this replica has applied all committed entries. A new leader
// may not have applied all entries of the move yet.
func (p *pullRequest) whenCurrent(proceed func()) {
	p.host.ReadIndex(p.group.id, multiraft.ReadOptions{}, func(_ raft.Index, err error) {
		if err != nil {
			p.fail(err)
			return
		}
		proceed()
	})
}

// deleteCopy deletes the copy that was handed off, if a majority of the voters has the same
// data that the target has begun to serve.
func (p *pullRequest) deleteCopy() {
	if p.GetForced() || p.server.options.Compare == nil {
		p.commitDelete()
		return
	}
	p.whenCurrent(func() { p.whenConfirmed(p.deleteIfDigestMatches) })
}

// deleteIfDigestMatches deletes the copy if this replica's digest is the one that the target has activated.
func (p *pullRequest) deleteIfDigestMatches() {
	export, known := p.export()
	digest, hasDigest := export.Export.Digest()
	respondBusy := func() { p.busy("the digest of the copy is not computed yet") }
	switch {
	case !known || export.Record.State != machine.ShardHandedOff || p.GetServed() == nil:
		p.commitDelete() // There is no digest to compare, so the state machine decides.
	case export.Export.Failed():
		p.propose(machine.MoveBeginExport, respondBusy)
	case !hasDigest:
		respondBusy()
	case digest != moves.DigestOf(p.GetServed()):
		p.done(&flotillav1.PullResponse{
			Code: flotillav1.Code_BUSY, Agreement: flotillav1.PullResponse_AGREEMENT_ON_OTHER_COPY,
		})
	default:
		p.commitDelete()
	}
}

// commitDelete commits DeleteCopy.
func (p *pullRequest) commitDelete() {
	p.propose(machine.MoveDeleteCopy, func() {
		p.group.machine.agreements.Forget(shardmap.ShardID(p.GetShard()))
		p.done(new(flotillav1.PullResponse))
	})
}

func (p *pullRequest) busy(why string) {
	p.done(&flotillav1.PullResponse{Code: flotillav1.Code_BUSY, Message: why})
}

// handOff hands the shard off if a single page holds everything that is left. Otherwise it
// answers with the page.
func (p *pullRequest) handOff() {
	if level := p.server.clusterLevel(); p.group.machine.level.Load() < level {
		// The target follows the level of its source, and must not have to raise its own while nobody serves the shard.
		p.busy(fmt.Sprintf("group %d first gets feature level %d", p.group.id, level))
		return
	}
	if p.server.host.Load().delaysHandOff(p.group.id) {
		p.busy("the hand-off waits for a large request")
		return
	}
	r, err := p.readPage(p.GetFrom())
	if err != nil || !r.GetDone() {
		p.answer(r, err)
		return
	}
	p.whenUnlocked(func(waited bool, endDrain func()) {
		if waited { // Clients may have written a lot in the meantime.
			r, err = p.readPage(p.GetFrom())
			if err != nil || !r.GetDone() {
				endDrain()
				p.answer(r, err)
				return
			}
		}
		shard := shardmap.ShardID(p.GetShard())
		handOff := func() {
			p.group.leaving.Store(shard, true)
			p.propose(machine.MoveHandOff, func() { p.runSlow(func() { p.readRest(r) }) }, func() { p.group.leaving.Delete(shard) }, endDrain)
		}
		if moves.PageBytes(r) == 0 || p.server.options.Manual {
			handOff()
			return
		}
		// Clients are writing to the shard, so hand it off right after one of their requests. That request succeeds, and
		// its response tells the client of the new group.
		p.server.handOffs.ProposeAfterRequest(p.group.id, shard, handOff)
	})
}

// readRest answers with the page that was read before HandOff, plus the keys that have
// changed since. If that page is large, everything is read again, because two pages might
// not fit into one entry.
func (p *pullRequest) readRest(earlierPage *flotillav1.PullResponse) {
	if moves.PageBytes(earlierPage) > moves.PageBytesDefault {
		p.answer(p.readPage(p.GetFrom()))
		return
	}
	r, err := p.readPage(earlierPage.GetTo())
	if r.GetCode() == flotillav1.Code_OK && err == nil {
		moves.PrependItems(earlierPage, r)
	}
	p.answer(r, err)
}

// propose commits an entry of the move, and calls onApplied when it is applied. Before that it calls each
// function in onResult, whether the entry was committed or not.
func (p *pullRequest) propose(kind machine.MoveKind, onApplied func(), onResult ...func()) {
	c := &machine.MoveEntry{Kind: kind, Shard: shardmap.ShardID(p.GetShard()), ID: machine.MigrationID(p.GetMigration()), Generation: p.GetGeneration(), Peer: raft.GroupID(p.GetToGroup()), Moment: p.GetMoment()}
	p.host.ProposeUrgent(p.group.id, machine.EncodeCommand(c), func(res multiraft.Result) {
		for _, f := range onResult {
			f()
		}
		if res.Err != nil {
			p.fail(res.Err)
			return
		}
		if a := res.Value.(*machine.Answer); a.Refused != machine.CodeOK {
			p.done(&flotillav1.PullResponse{Code: flotillav1.Code(a.Refused), Message: a.Message, Ended: a.Refused == machine.CodeInvalid})
			return
		}
		onApplied()
	})
}

func (p *pullRequest) fail(err error) {
	f := p.group.failure(err)
	p.done(&flotillav1.PullResponse{Code: f.GetCode(), Message: f.GetMessage(), LeaderNode: f.GetLeaderNode()})
}

// refuseUnreadable makes the move wait for a repair. The store logs the damage itself.
func (p *pullRequest) refuseUnreadable() {
	p.busy(damaged(p.server, raft.GroupID(p.GetGroup()), "shard %d cannot be read on node %d", p.GetShard(), p.server.options.Self()).Message)
}

func (p *pullRequest) answer(r *flotillav1.PullResponse, err error) {
	if statestore.IsDamage(err) {
		p.refuseUnreadable()
		return
	}
	if err != nil {
		p.server.logger.Error("cannot read a page of a moving shard", "group", p.group.id, "shard", p.GetShard(), "error", err)
		r = &flotillav1.PullResponse{Code: flotillav1.Code_UNAVAILABLE, Message: err.Error()}
	}
	p.done(r)
}

// readPage reads a page of the copy as it is now.
func (p *pullRequest) readPage(from []byte) (*flotillav1.PullResponse, error) {
	shard := shardmap.ShardID(p.GetShard())
	// Read the moves before taking the view, so that the view is at least as new.
	groupMoves := p.group.machine.currentMoves()
	openView := p.group.scanView
	if p.wantsChanges() {
		openView = p.group.view
	}
	view, err := openView()
	if err != nil {
		return nil, err
	}
	defer view.Close()
	source := moves.Source{View: view, CreditBytes: moveLinks{p.server}.grantCredit(p.PullRequest)}
	if x, exporting := groupMoves.FindExport(shard); exporting {
		source.Export = &x
		source.TimeSinceHandOff = p.timeSinceHandOff(&x, groupMoves.times[shard].handedOffAt)
	}
	r, touches, err := source.ReadPages(p.PullRequest, from)
	if err == nil && r.GetCode() == flotillav1.Code_OK && !r.GetFrozen() && p.GetWant() != flotillav1.PullRequest_WANT_SCAN {
		move := machine.MigrationID(p.GetMigration())
		p.group.step(leader.PageCopied{
			Shard: shard, Move: move, Touches: touches, CaughtUp: r.GetDone(), FurtherPages: len(r.GetFurther()), IsAhead: p.GetAhead(),
		})
	}
	return r, err
}

// timeSinceHandOff returns how long ago the shard was handed off, or 0 if that is not known.
// handedOffAt is when this replica committed HandOff, or the zero time if the replica does not know.
func (p *pullRequest) timeSinceHandOff(x *machine.ExportStatus, handedOffAt time.Time) time.Duration {
	switch {
	case !handedOffAt.IsZero():
		return p.server.now().Sub(handedOffAt)
	case x.Record.HandOffTime != 0:
		return time.Duration(p.host.GroupClock(p.group.id)-x.Record.HandOffTime) * time.Millisecond
	}
	return 0
}

// startScan runs a function that reads a whole shard. A simulation decides when it runs.
func (s *Server) startScan(scan func(), isUrgent func() bool) {
	if s.options.Manual && s.options.Go != nil {
		s.options.Go(scan)
	} else {
		s.digests.run(scan, isUrgent)
	}
}

// runDigestScan computes the digest of a shard that is being exported.
func (s *Server) runDigestScan(g *group, scan *machine.DigestScan) {
	isUrgent := func() bool {
		// After the hand-off, no group may be serving the shard until the digest is known.
		export, _ := g.machine.currentMoves().FindExport(scan.Shard)
		return export.Record.State == machine.ShardHandedOff || scan.IsAwaited.Load()
	}
	s.startScan(func() {
		if s.ctx.Err() != nil {
			scan.Stop()
		}
		stop := context.AfterFunc(s.ctx, scan.Stop)
		defer stop()
		paced := s.options.Pacer.NewScan(s.ctx, pace.Checking)
		paced.IsUrgent = func() bool { return isUrgent() || s.options.lacksDiskSpace() }
		if err := scan.Run(paced.Read); err != nil {
			s.logger.Error("cannot compute the digest of a moving shard; the move will try again", "shard", scan.Shard, "error", err)
		}
		wakeup.Send(s.drivers.wake)
	}, isUrgent)
}

// drainTimeout limits how long a hand-off blocks new transactions while it waits for older ones
// to finish.
const drainTimeout = 500 * time.Millisecond

// whenUnlocked calls the function handOff once no transaction has locked a key of the shard. The argument named
// waited is true if the request may have had to wait. New transactions on the shard are blocked until handOff calls its
// argument endDrain, which it must do when the hand-off has committed or failed.
func (p *pullRequest) whenUnlocked(handOff func(waited bool, endDrain func())) {
	if !p.group.isBusy.Load() {
		handOff(false /* waited */, func() {})
		return
	}
	var isDecided atomic.Bool // It is true once the request is answered or the hand-off has begun.
	c := &call{server: p.server, group: p.group, isKnownToLeader: true}
	c.Request = leader.Request{Caller: c, Kind: leader.Drain, Shard: shardmap.ShardID(p.GetShard())}
	c.done = func(r *flotillav1.Response) {
		if isDecided.CompareAndSwap(false, true) {
			p.done(&flotillav1.PullResponse{Code: r.GetCode(), Message: r.GetMessage(), LeaderNode: r.GetLeaderNode()})
		}
	}
	c.onDrained = func() {
		// If the target has gone away, the function passed to runSlow never runs. The call's
		// timeout then ends the drain.
		if isDecided.CompareAndSwap(false, true) {
			p.runSlow(func() { handOff(true /* waited */, func() { c.answer(new(flotillav1.Response)) }) })
		}
	}
	p.server.wheel.add(c, drainTimeout)
	p.group.step(leader.RequestArrived{Request: &c.Request})
}
