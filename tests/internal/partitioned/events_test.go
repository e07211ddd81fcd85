package partitioned

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/tests/internal/partitioned/journal"
)

func TestTheCheckFindsEachViolation(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	handOver := Events{
		{Kind: journal.Loading, Process: "a", Token: 1, At: at(1)},
		{Kind: journal.Increment, Token: 1, Key: "k", Value: 1, HeldAt: at(2)},
		{Kind: journal.Increment, Key: "k", Err: "unknown"},
		{Kind: journal.Loading, Process: "b", Token: 2, At: at(4)},
	}
	for name, test := range map[string]struct {
		last           journal.Event
		lost, problems int
	}{
		"a context that ends in time":      {journal.Event{Kind: journal.Closed, Token: 1, HeldAt: at(3), At: at(5)}, 0, 0},
		"a context that ends late":         {journal.Event{Kind: journal.Closed, Token: 1, HeldAt: at(5)}, 0, 1},
		"an answer of a former holder":     {journal.Event{Kind: journal.Read, Token: 1, Key: "k", Value: 1, HeldAt: at(5)}, 0, 1},
		"a repeated token":                 {journal.Event{Kind: journal.Loading, Token: 2, At: at(5)}, 0, 2},
		"a complete load":                  {journal.Event{Kind: journal.Opened, Token: 2, At: at(5), Loaded: map[string]int{"k": 1}}, 0, 0},
		"a load that lacks a write":        {journal.Event{Kind: journal.Opened, Token: 2, At: at(5)}, 0, 1},
		"a failed write that takes effect": {journal.Event{Kind: journal.Read, Token: 2, Key: "k", Value: 2}, 0, 0},
		"a write that counts twice":        {journal.Event{Kind: journal.Read, Token: 2, Key: "k", Value: 3}, 0, 1},
		"a lost write":                     {journal.Event{Kind: journal.Read, Token: 2, Key: "k"}, 1, 1},
	} {
		if lost, problems := append(slices.Clip(handOver), test.last).check(); lost != test.lost || len(problems) != test.problems {
			t.Errorf("%s: %d lost writes and the problems %v, want %d and %d problems", name, lost, problems, test.lost, test.problems)
		}
	}
}
