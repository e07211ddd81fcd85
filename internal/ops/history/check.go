package history

import (
	"io"
	"maps"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// Verdict is the result of a check.
type Verdict string

// The verdicts.
const (
	Linearizable    Verdict = "linearizable"
	NotLinearizable Verdict = "not linearizable"
	Undecided       Verdict = "undecided" // the search took too long
)

// Finding is a verdict with its evidence.
type Finding struct {
	Verdict Verdict
	// Key and Ops are set if the verdict is NotLinearizable. Of the keys without a valid
	// order, Key has the fewest operations. Ops are its operations in the order in which they
	// began, up to the first answer that cannot be explained.
	Key string
	Ops []Op
}

// Check looks for an order of the operations on each key that explains all answers. The search
// for all keys together takes no longer than the timeout.
func Check(h *History, timeout time.Duration) Finding {
	end := time.Now().Add(timeout)
	finding := Finding{Verdict: Linearizable}
	keys := byKey(h.Ops)
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		ops := keys[key]
		switch check(ops, time.Until(end)) {
		case porcupine.Illegal:
			if finding.Verdict != NotLinearizable || len(ops) < len(finding.Ops) {
				finding = Finding{Verdict: NotLinearizable, Key: key, Ops: ops}
			}
		case porcupine.Unknown:
			if finding.Verdict == Linearizable {
				finding.Verdict = Undecided
			}
		}
	}
	if finding.Verdict == NotLinearizable {
		finding.Ops = shorten(finding.Ops, timeout)
	}
	return finding
}

// check checks one key. It returns Unknown if the timeout is not positive, which porcupine
// would take for no limit.
func check(ops []Op, timeout time.Duration) porcupine.CheckResult {
	if timeout <= 0 {
		return porcupine.Unknown
	}
	return porcupine.CheckOperationsTimeout(model(), operations(ops), timeout)
}

func byKey(ops []Op) map[string][]Op {
	keys := make(map[string][]Op)
	for _, op := range ops {
		keys[op.Key] = append(keys[op.Key], op)
	}
	for _, ops := range keys {
		slices.SortFunc(ops, func(a, b Op) int { return int(a.Begin - b.Begin) })
	}
	return keys
}

// shorten cuts a history after the first answer that cannot be explained. It finds the answer
// by bisection: if a history is linearizable up to some time, it is so up to every earlier
// one.
func shorten(ops []Op, timeout time.Duration) []Op {
	var moments []time.Duration
	for _, op := range ops {
		if op.End != Open {
			moments = append(moments, op.End)
		}
	}
	slices.Sort(moments)
	at, _ := slices.BinarySearchFunc(moments, true, func(moment time.Duration, _ bool) int {
		if check(cut(ops, moment), timeout) == porcupine.Illegal {
			return 1
		}
		return -1
	})
	if at == len(moments) {
		return ops
	}
	return cut(ops, moments[at])
}

// cut returns the history as of a time. Operations that had not ended then are open. Open
// reads are left out, because they say nothing.
func cut(ops []Op, moment time.Duration) []Op {
	var kept []Op
	for _, op := range ops {
		if op.Begin > moment {
			continue
		}
		if op.End > moment {
			if op.Kind == Get {
				continue
			}
			op.End = Open
		}
		kept = append(kept, op)
	}
	return kept
}

// Draw writes an HTML page that shows the operations of a finding.
func (f Finding) Draw(w io.Writer, timeout time.Duration) error {
	m := model()
	_, info := porcupine.CheckOperationsVerbose(m, operations(f.Ops), timeout)
	return porcupine.Visualize(m, info, w)
}
