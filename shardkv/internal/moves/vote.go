package moves

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// Before a group sends a shard to another, its voters confirm that the leader's data is not corrupt. Each computes a digest
// of its own data (its copy) with a scan, and reports the digest at an agreed log index as its ballot.

// ScanIdleMax is how long the scan of a copy may read nothing before it counts as stalled. The pace pauses a scan for
// two seconds at most.
const ScanIdleMax = 20 * time.Second

// VoteResult says what follows from the ballots of the source's voters.
type VoteResult int

const (
	// VoteConfirms means that a majority of the voters has the leader's digest, and that none has another.
	VoteConfirms VoteResult = iota
	// VoteIsPending means that a voter is still computing its digest. The vote must be repeated.
	VoteIsPending
	// VoteLacksVoters means that too few voters have taken part. The vote must be repeated.
	VoteLacksVoters
	// VoteNeedsComparison means that only a comparison of the stored records can decide. That also starts the repair of a
	// replica that differs.
	VoteNeedsComparison
)

// CastBallot returns what a replica says about its copy at an index that it has applied. isUnconfirmed is
// statestore.Replica.Unconfirmed.
func CastBallot(export *machine.ExportStatus, index raft.Index, isUnconfirmed bool) *flotillav1.Ballot {
	digest, hasDigest := export.DigestAt(index)
	switch {
	case export.Export.Scan() == nil || export.Export.Failed():
		return &flotillav1.Ballot{Kind: flotillav1.Ballot_KIND_UNREADABLE}
	case !hasDigest:
		return &flotillav1.Ballot{Kind: flotillav1.Ballot_KIND_PENDING}
	}
	return &flotillav1.Ballot{
		Kind: flotillav1.Ballot_KIND_DIGEST, Keys: wireform.EncodeSum(digest.Keys), Answers: wireform.EncodeSum(digest.Answers),
		Unconfirmed: isUnconfirmed,
	}
}

// CountVotes compares the leader's digest with the ballots. There must be a ballot for each voter, which is nil if the
// voter has not taken part. If isUrgent is true, a majority does not wait for voters that still compute their digests.
func CountVotes(leader machine.CopyDigest, ballots []*flotillav1.Ballot, isUrgent bool) VoteResult {
	var equal, different, pending, unreadable, unconfirmed int
	for _, b := range ballots {
		digest := machine.CopyDigest{Keys: wireform.DecodeSum(b.GetKeys()), Answers: wireform.DecodeSum(b.GetAnswers())}
		switch kind := b.GetKind(); {
		case kind == flotillav1.Ballot_KIND_PENDING:
			pending++
		case kind == flotillav1.Ballot_KIND_UNREADABLE:
			unreadable++
		case kind != flotillav1.Ballot_KIND_DIGEST:
		case digest != leader:
			different++
		case b.GetUnconfirmed():
			equal++
			unconfirmed++
		default:
			equal++
		}
	}
	switch isMajority := equal > len(ballots)/2; {
	case different > 0:
		return VoteNeedsComparison
	case pending > 0 && !(isUrgent && isMajority && unconfirmed == 0):
		return VoteIsPending
	case unconfirmed > 0 && equal < len(ballots):
		// The replicas that agree may have copied a wrong record from each other. A comparison also consults the readable
		// records of a damaged voter.
		return VoteNeedsComparison
	case isMajority:
		return VoteConfirms
	case unreadable > 0:
		// A comparison can find a majority for each range, even if no majority can read everything.
		return VoteNeedsComparison
	}
	return VoteLacksVoters
}
