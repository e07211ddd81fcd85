package history

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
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
	deadline := time.Now().Add(timeout)
	finding := Finding{Verdict: Linearizable}
	opsByKey := byKey(h.Ops)
	for _, key := range slices.Sorted(maps.Keys(opsByKey)) {
		ops := opsByKey[key]
		switch check(ops, time.Until(deadline)) {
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
	opsByKey := make(map[string][]Op)
	for _, op := range ops {
		opsByKey[op.Key] = append(opsByKey[op.Key], op)
	}
	for _, ops := range opsByKey {
		slices.SortStableFunc(ops, func(a, b Op) int { return int(a.Begin - b.Begin) })
	}
	return opsByKey
}

// shorten truncates a history after the first response that cannot be explained. It uses binary search, because every
// prefix of a linearizable history is linearizable.
func shorten(ops []Op, timeout time.Duration) []Op {
	var endTimes []time.Duration
	for _, op := range ops {
		if op.End != NeverEnded {
			endTimes = append(endTimes, op.End)
		}
	}
	slices.Sort(endTimes)
	index, _ := slices.BinarySearchFunc(endTimes, true, func(endTime time.Duration, _ bool) int {
		if check(historyAsOf(ops, endTime), timeout) == porcupine.Illegal {
			return 1
		}
		return -1
	})
	if index == len(endTimes) {
		return ops
	}
	return historyAsOf(ops, endTimes[index])
}

// historyAsOf returns the history as of a time. Operations that had not ended then are open. Open
// reads are left out, because they say nothing.
func historyAsOf(ops []Op, cutoff time.Duration) []Op {
	var kept []Op
	for _, op := range ops {
		if op.Begin > cutoff {
			continue
		}
		if op.End > cutoff {
			if op.Kind.IsRead() {
				continue
			}
			op.End = NeverEnded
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

// LastOps lists the latest operations of a finding, sorted by start.
func (f Finding) LastOps() string {
	const opsMax = 20
	var b strings.Builder
	for _, op := range f.Ops[max(0, len(f.Ops)-opsMax):] {
		end := "never"
		if op.End != NeverEnded {
			end = op.End.Round(time.Microsecond).String()
		}
		fmt.Fprintf(&b, "  client %-3d %14v .. %-14s %s\n", op.Client, op.Begin.Round(time.Microsecond), end, op)
	}
	return b.String()
}
