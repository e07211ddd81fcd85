package shardkv

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// digestWait limits how long one request waits for a replica's digest. The target then asks again.
const digestWait = 500 * time.Millisecond

// vote is one attempt to confirm that the leader's data for a departing shard is not corrupt, before it is sent or deleted.
// Each voter reports its digest (checksum) of the shard at one log index, which is its ballot. The vote ends with the
// request that has caused it, and only its result is kept.
type vote struct {
	request   *pullRequest
	agreement *moves.Agreement
	handedOff bool
	// proceed serves the request once the digest is confirmed. It may take long.
	proceed func()
}

// begin chooses the entry on which the replicas vote, if the leader has its own digest.
func (v *vote) begin() {
	p := v.request
	export, known := p.export()
	_, hasDigest := export.Export.Digest()
	switch {
	case !known:
		v.askAgain()
	case !hasDigest && machine.HasUnreadableKeys(p.group.replica, export.Shard):
		p.refuseUnreadable()
	case export.Export.Failed() || export.Export.Scan() == nil:
		// Any entry starts another scan.
		p.propose(machine.MoveBeginExport, func() { p.busy("it computes the digest of its copy") })
	case !hasDigest:
		v.askAgain()
	case export.Record.State == machine.ShardHandedOff:
		v.collect(&export, export.Record.HandOffIndex)
	case !v.agreement.NeedsMark(&export.Export):
		v.collect(&export, export.Export.MarkIndex)
	default:
		p.propose(machine.MoveBeginExport, func() {
			marked, _ := p.export()
			v.collect(&marked, marked.Export.MarkIndex)
		})
	}
}

// collect asks the voters for their digests at an index, and acts on the result.
func (v *vote) collect(export *machine.ExportStatus, index raft.Index) {
	p := v.request
	own, hasDigest := export.DigestAt(index)
	if !hasDigest {
		v.askAgain()
		return
	}
	q := &flotillav1.PullRequest{
		ClusterId: p.GetClusterId(), Group: p.GetGroup(), Shard: p.GetShard(), Migration: p.GetMigration(),
		Want: flotillav1.PullRequest_WANT_BALLOT, Index: uint64(index), Urgent: p.wantsChanges(),
	}
	p.server.options.AskVoters(q, func(responses []*flotillav1.PullResponse) {
		ballots := make([]*flotillav1.Ballot, len(responses))
		for i, r := range responses {
			ballots[i] = r.GetBallot()
		}
		result := moves.CountVotes(own, ballots, p.wantsChanges())
		v.agreement.NoteVote(index, export.Export.Scan(), result)
		switch result {
		case moves.VoteConfirms:
			p.runSlow(v.proceed)
		case moves.VoteNeedsComparison:
			// The leader's digest may be what is wrong, even if all stored records are equal. Activate would fail with it.
			export.Export.DiscardDigest()
			v.askAgain()
		case moves.VoteLacksVoters:
			p.done(notConfirmed(majorityOf(p.group.id, errTooFewReplicas), v.handedOff))
		default:
			v.askAgain()
		}
	})
}

func (v *vote) askAgain() { v.request.done(notConfirmed("", v.handedOff)) }

// afterDigest calls the function proceed when this replica has finished computing its digest, or after digestWait.
func (p *pullRequest) afterDigest(proceed func()) {
	s := p.server
	export, _ := p.export()
	_, hasDigest := export.Export.Digest()
	scan := export.Export.Scan()
	if scan != nil && p.GetUrgent() {
		scan.IsAwaited.Store(true)
	}
	switch {
	case hasDigest || scan == nil:
		p.runSlow(proceed)
	case s.options.Manual:
		s.startScan(proceed, neverUrgent) // The simulation lets the time of a scan pass.
	default:
		p.runSlow(func() {
			select {
			case <-scan.Ended():
			case <-s.ctx.Done():
			case <-time.After(digestWait):
			}
			proceed()
		})
	}
}

// isScanStalled reports whether this replica's scan for the digest has read nothing for moves.ScanIdleMax. A follower then
// abstains, so that a majority goes on without it. A leader says why the move waits.
func (p *pullRequest) isScanStalled(export *machine.ExportStatus) bool {
	scan := export.Export.Scan()
	if scan == nil || export.Record.Verification != machine.ByDigests || scan.IdleTime(p.server.now()) < moves.ScanIdleMax {
		return false
	}
	if !scan.IsReportedStalled.Swap(true) {
		p.server.logger.Warn("the scan for the digest of a moving shard makes no progress; check the disk",
			"group", p.group.id, "shard", export.Shard, "idle", moves.ScanIdleMax)
	}
	return true
}

// castBallot answers the leader of this replica's group. It first waits until the replica has applied the entry of the
// vote, because a follower learns later than its leader that an entry is committed.
func (p *pullRequest) castBallot() {
	index := raft.Index(p.GetIndex())
	abstain := func() { p.done(new(flotillav1.PullResponse)) }
	cast := func() {
		export, known := p.export()
		if !known || p.group.machine.halted() || p.isScanStalled(&export) {
			abstain()
			return
		}
		p.done(&flotillav1.PullResponse{Ballot: moves.CastBallot(&export, index, p.group.replica.Unconfirmed())})
	}
	switch {
	case p.group.replica.ID().Replica != raft.ReplicaID(p.GetReplica()):
		abstain()
	case p.group.machine.currentMoves().Applied >= index:
		p.afterDigest(cast)
	default:
		p.host.ReadIndex(p.group.id, multiraft.ReadOptions{Follower: true}, func(_ raft.Index, err error) {
			if err != nil {
				abstain()
				return
			}
			p.afterDigest(cast)
		})
	}
}
