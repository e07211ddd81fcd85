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
	// Undecided means that the search timed out.
	Undecided Verdict = "undecided"
)

// Finding is a verdict with its evidence.
type Finding struct {
	Verdict Verdict
	// Key and Ops are set if the verdict is NotLinearizable. Key is the failing key with the fewest operations. Ops has
	// its operations in order of their start, up to the first response that cannot be explained.
	Key string
	Ops []Op
}

// Check searches for an order of the operations on each key that explains all responses. The timeout applies to the
// search for all keys together.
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

// check checks one key. It returns Unknown if the timeout is not positive, which porcupine would treat as unlimited.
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

// shorten truncates a history after the first response that cannot be explained. It uses binary search, because every
// prefix of a linearizable history is linearizable.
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
