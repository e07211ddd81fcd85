package shardkv

import (
	"errors"
	"fmt"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// This file keeps the move of a shard from spreading a corrupt replica's data. The source's leader sends its data (its copy)
// only after a majority of its group has confirmed it, by a vote on digests or by comparing records. The target compares its
// replicas' records if it finds a difference.

// compareReplicas continues to compare this replica's copy of a moving shard with those of the other replicas.
// It calls done when the whole copy is confirmed, or after a bounded part of a large copy. If no majority has
// confirmed that part, waitingFor gives the reason. It does not call done if the server closes. An urgent comparison is
// not paced.
func (g *group) compareReplicas(agreement *moves.Agreement, isUrgent bool, done func(complete bool, waitingFor string)) {
	s := g.server
	keys, hasMore := agreement.NextRange()
	if !hasMore || s.options.Compare == nil {
		done(true /* complete */, "")
		return
	}
	s.startTask(func() {
		ctx := s.ctx
		if isUrgent {
			ctx = pace.Urgent(ctx)
		}
		comparison, err := s.options.Compare(ctx, g.id, keys)
		if s.ctx.Err() != nil {
			return
		}
		if err == nil {
			err = checkConfirmed(comparison, g.replica.ID().Replica)
		}
		if err != nil {
			done(false /* complete */, majorityOf(g.id, err))
			return
		}
		agreement.Confirm(keys, comparison.Next)
		if comparison.Next != nil {
			done(false /* complete */, "")
			return
		}
		g.compareReplicas(agreement, isUrgent, done)
	})
}

// startTask runs a function that waits for other nodes, unless the server has closed.
func (s *Server) startTask(task func()) {
	if s.options.Manual {
		s.options.Go(task)
	} else {
		s.runners.run(task)
	}
}

// checkConfirmed returns an error unless a replica is part of a majority of voters with equal data.
func checkConfirmed(c multiraft.Comparison, replica raft.ReplicaID) error {
	for _, v := range c.Replicas {
		switch {
		case v.Member.Replica != replica:
		case v.Finding == multiraft.Equal:
			return nil
		case v.Finding == multiraft.Different || v.Finding == multiraft.Disputed:
			return errReplicasDiffer
		}
	}
	return errTooFewReplicas
}

var (
	errReplicasDiffer = errors.New("its replicas differ")
	errTooFewReplicas = errors.New("too few replicas could be read")
)

// wantsChanges reports whether the request belongs to the catch-up. Clients are slowed down for as long as that is behind,
// so nothing that it waits for is paced.
func (p *pullRequest) wantsChanges() bool {
	return p.GetWant() == flotillav1.PullRequest_WANT_TOUCHED || p.GetWant() == flotillav1.PullRequest_WANT_HAND_OFF
}

// whenConfirmed calls the function proceed, which may take long, once a majority of the voters has confirmed
// this replica's copy of the shard. Until then it responds with BUSY. It skips the comparison if the target asks for the
// last changes after the hand-off, because no group serves the shard meanwhile. It also skips it if this replica knows
// no such export, or if Options.Compare is nil.
func (p *pullRequest) whenConfirmed(proceed func()) {
	export, known := p.export()
	handedOff := export.Record.State == machine.ShardHandedOff
	wantsChanges := p.wantsChanges()
	isClientWaiting := handedOff && wantsChanges
	if !known || isClientWaiting || p.server.options.Compare == nil {
		p.runSlow(proceed)
		return
	}
	progress, isNewRound := p.group.machine.agreements.GetOrCreate(export.Shard, &export.Record, p.GetRound())
	if isNewRound && p.GetRound() > 0 {
		// The digest is updated with each write, so an error in it remains even after a client has overwritten the wrong
		// value. Discard it, so that the next entry computes it from scratch.
		export.Export.DiscardDigest()
	}
	if scan := export.Export.Scan(); wantsChanges && scan != nil {
		scan.IsAwaited.Store(true)
	}
	mayVote := export.Record.Verification == machine.ByDigests && p.server.options.AskVoters != nil
	switch {
	case p.isScanStalled(&export):
		p.done(notConfirmed(fmt.Sprintf("node %d to read the shard (its scan makes no progress)", p.server.options.Self()), handedOff))
	case !mayVote || progress.NeedsComparison():
		p.compare(progress, handedOff, proceed)
	case progress.IsConfirmedByVote(&export.Export):
		p.runSlow(proceed)
	default:
		v := &vote{request: p, agreement: progress, handedOff: handedOff, proceed: proceed}
		p.afterDigest(v.begin)
	}
}

// compare continues the comparison of the stored records, and calls the function proceed if it is complete.
func (p *pullRequest) compare(progress *moves.Agreement, handedOff bool, proceed func()) {
	p.group.compareReplicas(progress, progress.FollowsDifference() || p.wantsChanges(), func(complete bool, waitingFor string) {
		if complete {
			p.runSlow(proceed)
			return
		}
		p.done(notConfirmed(waitingFor, handedOff))
	})
}

// notConfirmed is the response while no majority has confirmed the leader's copy. waitingFor is "" if the next request
// gets further.
func notConfirmed(waitingFor string, handedOff bool) *flotillav1.PullResponse {
	agreement := flotillav1.PullResponse_AGREEMENT_PARTIAL
	if waitingFor != "" {
		agreement = flotillav1.PullResponse_AGREEMENT_MISSING
	}
	return &flotillav1.PullResponse{Code: flotillav1.Code_BUSY, Agreement: agreement, Message: waitingFor, Frozen: handedOff}
}

// majorityOf is what a move waits for if its replicas do not agree.
func majorityOf(group raft.GroupID, reason error) string {
	return fmt.Sprintf("a majority of group %d to agree on the shard (%v)", group, reason)
}

// recheckImport compares the target group's replicas of an imported shard, and reports the result to the importer.
func (g *group) recheckImport(importer *moves.Importer, status *machine.ImportStatus, round uint64) {
	progress, _ := g.machine.agreements.GetOrCreate(status.Shard, &status.Record, round)
	g.compareReplicas(progress, true /* isUrgent */, func(complete bool, waitingFor string) {
		if complete {
			g.machine.agreements.Forget(status.Shard)
		}
		g.server.updateImporter(func(now time.Time) { importer.OnReplicasCompared(now, complete, waitingFor) })
	})
}

// HeldMoves returns a line for each move that cannot finish because copies of its shard disagree. Such a move is held
// until they agree or an operator steps in. HeldMoves covers the moves into groups that this node leads.
func (s *Server) HeldMoves() (lines []string) {
	groups := s.movingGroups()
	s.drivers.mu.Lock()
	defer s.drivers.mu.Unlock()
	for _, g := range groups {
		for _, x := range g.machine.currentMoves().Imports {
			if reason := s.drivers.importers.AdviceIfStuck(g.id, &x); reason != "" {
				lines = append(lines, reason)
			}
		}
	}
	return lines
}
