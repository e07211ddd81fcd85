package shardkv

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

// The minimum is the highest that the setting accepts.
func TestTheMinimumRateYieldsToCompactions(t *testing.T) {
	const minRate = 1 << 40
	for writeRate, wantHurried := range map[int64]bool{0: true, 1 << 20: false} {
		bubble.Test(t, func(t *testing.T) {
			m := movePace{
				pacer:     pace.New(),
				followers: func(raft.GroupID) []raft.NodeID { return nil },
				writeRate: func() int64 { return writeRate },
			}
			m.pacer.SetMinRate(minRate)
			m.pacer.NoteRequest()
			if rate, isBelow := m.rate(2), m.isBelowMinRate(); (rate == minRate) != wantHurried || isBelow != wantHurried {
				t.Errorf("write rate %d: the rate is %d, below the minimum: %t; want hurried: %t", writeRate, rate, isBelow, wantHurried)
			}
			for range 8 {
				m.afterReceiving(t.Context(), &flotillav1.PullRequest{Want: flotillav1.PullRequest_WANT_SCAN}, new(flotillav1.PullResponse))
			}
			if waited := m.pacer.Stats().Waited; (waited == 0) != wantHurried {
				t.Errorf("write rate %d: the pages have waited for %v; want hurried: %t", writeRate, waited, wantHurried)
			}
		})
	}
}
