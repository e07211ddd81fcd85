package machine

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
)

// TestAForecastIsWhatResolveReturns prepares random operations, lets time pass and writes another key, and resolves
// them. A second replica makes no forecasts, and must end with the same contents.
func TestAForecastIsWhatResolveReturns(t *testing.T) {
	defer largestring.SmallPages(20, 7)()
	forecasts := 0
	rapid.Check(t, func(t *rapid.T) {
		g := newLogGenerator(0, 1)
		g.raisePercent = 100 // Include collections.
		r, other := newRigAtHighestLevel(t, 2), newRigAtHighestLevel(t, 2)
		applyToBoth := func(c Command) *Answer {
			other.applyOne(t, g.time, c)
			return r.applyOne(t, g.time, c)
		}
		for seq := uint64(1); seq <= 20; seq++ {
			prepare := newPrepare(seq, stepNumber(9, seq), part(0, slices.Concat(g.txnOps(t), g.txnOps(t))...), part(1, g.txnOps(t)...))
			other.applyOne(t, g.time, prepare)
			prepare.WantsResults = true
			forecast := r.applyOne(t, g.time, prepare).Results
			g.time += rapid.Int64Range(0, 100).Draw(t, "pause")
			applyToBoth(plain(0, put("unlocked", "")))
			writes := r.writes(t)
			verdict := rapid.SampledFrom([]Verdict{VerdictComparesHold, VerdictComparesHold, VerdictAborted}).Draw(t, "verdict")
			results := applyToBoth(&Resolve{Number: stepNumber(1, seq), Verdict: verdict}).Results
			if len(forecast) == 0 || verdict == VerdictAborted {
				continue
			}
			forecasts++
			for i := range results {
				if shard := min(i/len(prepare.Parts[0].Ops), 1); results[i].Version > writes[shard] {
					results[i].Version = 0
				}
			}
			if got, want := show(&Answer{Results: forecast}), show(&Answer{Results: results}); got != want {
				t.Fatalf("%s:\n  forecast %s\n  results  %s", showCommand(prepare), got, want)
			}
		}
		got, _ := r.contents(t)
		if want, _ := other.contents(t); got != want {
			t.Fatal("forecasts have changed what the replica stores")
		}
	})
	if forecasts == 0 {
		t.Error("no Prepare has returned results")
	}
}

func TestSomeResultsHaveNoForecast(t *testing.T) {
	large := strings.Repeat("x", forecastBytesMax+1)
	for name, ops := range map[string][]Op{
		"large result":      {get("large")},
		"large request":     {put("a", large), del("b")},
		"much work":         slices.Repeat([]Op{appendTo("large", "x")}, 20),
		"a write's version": {put("a", "1"), {Kind: OpDelete, Key: []byte("a"), Version: 2}},
	} {
		r := newRigAtHighestLevel(t, 1)
		r.applyOne(t, epoch, plain(0, put("large", large)))
		prepare := newPrepare(1, stepNumber(9, 1), part(0, ops...))
		prepare.WantsResults = true
		if a := r.applyOne(t, epoch, prepare); a.Verdict != VerdictComparesHold || len(a.Results) > 0 {
			t.Errorf("%s: Prepare got verdict %d and %d results, want VerdictComparesHold and none", name, a.Verdict, len(a.Results))
		}
	}
}
