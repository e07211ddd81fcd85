package moves

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

func TestCountVotes(t *testing.T) {
	const digest = flotillav1.Ballot_KIND_DIGEST
	one, two := &flotillav1.CopyDigest{Low: 1}, &flotillav1.CopyDigest{Low: 2}
	ballotOf := map[rune]*flotillav1.Ballot{
		'=': {Kind: digest, Keys: one},
		'u': {Kind: digest, Keys: one, Unconfirmed: true},
		'k': {Kind: digest, Keys: two},
		'a': {Kind: digest, Keys: one, Answers: two},
		'p': {Kind: flotillav1.Ballot_KIND_PENDING},
		'x': {Kind: flotillav1.Ballot_KIND_UNREADABLE},
		'-': nil,
	}
	for want, votes := range map[VoteResult][]string{
		VoteConfirms:        {"=", "===", "==-", "==x", "=uu", "===--"},
		VoteIsPending:       {"==p", "=p-", "=up"},
		VoteLacksVoters:     {"", "=-", "=--", "==--", "==---"},
		VoteNeedsComparison: {"==k", "==a", "=kk", "=kp", "====k", "=u-", "=ux", "=xx", "=x-"},
	} {
		for _, vote := range votes {
			var ballots []*flotillav1.Ballot
			for _, r := range vote {
				ballots = append(ballots, ballotOf[r])
			}
			leader := machine.CopyDigest{Keys: machine.Sum{Low: 1}}
			if got := CountVotes(leader, ballots, false /* isUrgent */); got != want {
				t.Errorf("the vote %q has the result %d, want %d", vote, got, want)
			}
			wantIfUrgent := want
			if vote == "==p" {
				wantIfUrgent = VoteConfirms
			}
			if got := CountVotes(leader, ballots, true /* isUrgent */); got != wantIfUrgent {
				t.Errorf("the urgent vote %q has the result %d, want %d", vote, got, wantIfUrgent)
			}
		}
	}
}
