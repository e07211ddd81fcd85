package clock

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
)

// Limits for comparing the nodes' clocks.
const (
	// clockBound is how far clocks may differ without a warning. The uncertainty of the readings is added to it.
	// Machines with a time service differ much less.
	clockBound = 500 * time.Millisecond
	// clockEvery is the time between two comparisons.
	clockEvery = 2 * time.Second
	// clockConfirmations is the number of consecutive comparisons that confirm a change.
	clockConfirmations = 2
)

// clockReading is how far a node's clock is ahead of this node's clock.
type clockReading struct {
	node   raft.NodeID
	offset time.Duration
	// uncertainty is the largest possible error of offset.
	uncertainty time.Duration
}

// wrongClocks maps each node whose clock is wrong to how far it is ahead of the others. If
// two clocks or two equal halves of the clocks differ, there is no way to tell which are
// wrong. The only key is then 0, which is no node, and its value is the gap between the two sides.
type wrongClocks map[raft.NodeID]time.Duration

// compareClocks compares the clocks of the nodes that are up, including this one.
func compareClocks(readings []clockReading) wrongClocks {
	wrong := make(wrongClocks)
	if len(readings) < 2 {
		return wrong
	}
	bound := clockBound
	for _, r := range readings {
		bound = max(bound, clockBound+r.uncertainty)
	}
	low, high := medians(readings)
	if high-low > bound {
		wrong[0] = high - low
		return wrong
	}
	for _, r := range readings {
		if distance := r.offset - min(max(r.offset, low), high); distance.Abs() > bound {
			wrong[r.node] = distance
		}
	}
	return wrong
}

// medians returns the lower and the upper median of at least one reading.
func medians(readings []clockReading) (low, high time.Duration) {
	sorted := slices.SortedFunc(slices.Values(readings), func(a, b clockReading) int { return cmp.Compare(a.offset, b.offset) })
	return sorted[(len(sorted)-1)/2].offset, sorted[len(sorted)/2].offset
}

// loggedClocks remembers what was logged about each clock, so that it is logged once.
type loggedClocks struct {
	// loggedWrong is true for each node whose clock was last logged as wrong.
	loggedWrong map[raft.NodeID]bool
	// contradictions counts the consecutive comparisons that contradict loggedWrong.
	contradictions map[raft.NodeID]int
}

func newLoggedClocks() *loggedClocks {
	return &loggedClocks{loggedWrong: make(map[raft.NodeID]bool), contradictions: make(map[raft.NodeID]int)}
}

// update handles the result of a comparison. It returns the nodes whose clocks have become wrong or right,
// which must be logged. It ignores nodes that are down.
func (w *loggedClocks) update(readings []clockReading, wrong wrongClocks) (changed []raft.NodeID) {
	nodes := []raft.NodeID{0}
	if _, isSplit := wrong[0]; !isSplit && len(readings) > 1 { // Otherwise the comparison says nothing about single nodes.
		for _, r := range readings {
			nodes = append(nodes, r.node)
		}
	}
	for _, node := range nodes {
		if _, differs := wrong[node]; differs == w.loggedWrong[node] {
			delete(w.contradictions, node)
			continue
		}
		w.contradictions[node]++
		if w.contradictions[node] == clockConfirmations {
			delete(w.contradictions, node)
			w.loggedWrong[node] = !w.loggedWrong[node]
			changed = append(changed, node)
		}
	}
	return changed
}

// clockWarning returns this node's warning for the status, or "". If no majority shows which clocks are wrong, only the
// node with the lowest ID warns.
func clockWarning(self raft.NodeID, readings []clockReading, names phrase.Names) string {
	wrong := compareClocks(readings)
	gap, isSplit := wrong[0]
	ownOffset, differs := wrong[self]
	lowest := slices.MinFunc(append(readings, clockReading{node: self}), func(a, b clockReading) int { return cmp.Compare(a.node, b.node) })
	switch {
	case differs:
		return fmt.Sprintf("its clock is %s the clocks of the other nodes: check its time service", describeOffset(ownOffset))
	case !isSplit || lowest.node != self:
		return ""
	case len(readings) == 2:
		other := readings[0].node + readings[1].node - self
		return names.Sprintf("its clock and the clock of node %d differ by %s, and no third node is up to show which is wrong: check the time services of both", phrase.Node(other), roundedText(gap))
	}
	return fmt.Sprintf("half of the nodes' clocks are %s the others: check the time services of all nodes", describeOffset(gap))
}

func describeOffset(offset time.Duration) string {
	if offset < 0 {
		return roundedText(-offset) + " behind"
	}
	return roundedText(offset) + " ahead of"
}

// roundedText rounds d, so that the text does not change with each comparison.
func roundedText(d time.Duration) string { return d.Round(100 * time.Millisecond).String() }
