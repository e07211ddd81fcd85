package requests

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Replicas of 0.6.0 cannot decode a Prepare that wants results, and their locks do not yield.
func TestForecastsAndOffersNeedLevel7(t *testing.T) {
	for level, want := range map[uint32]bool{protocol.Level6: false, protocol.Level7: true} {
		prepare := &machine.Prepare{WantsResults: true}
		step := TxnStep{Command: prepare, TakesOffer: true}
		step.LimitToLevel(level)
		if prepare.WantsResults != want || step.TakesOffer != want {
			t.Errorf("level %d: WantsResults is %t and TakesOffer %t, want %t", level, prepare.WantsResults, step.TakesOffer, want)
		}
	}
}
