package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// comparisons tracks the progress of each group's replica comparison.
type comparisons map[raft.GroupID]*comparison

// comparison is a pass over the keys of a group.
type comparison struct {
	nextKey []byte
	running bool
	// isFinal is true for the final pass of the run, which repeats each step until all replicas are equal. done is true
	// once that pass is complete.
	isFinal, done bool
	// trusted is the node that the operator has chosen to win a dispute, or 0.
	trusted raft.NodeID
}

func (cs comparisons) forGroup(g raft.GroupID) *comparison {
	if cs[g] == nil {
		cs[g] = new(comparison)
	}
	return cs[g]
}

// beginComparisons compares replicas at random times.
func (w *world) beginComparisons() {
	w.every(func() time.Duration { return w.upTo(2 * w.profile.compareEvery) }, func() {
		n := w.anyUp()
		if w.phase != phaseFaulty || n == nil || n.host == nil {
			return
		}
		for _, s := range n.host.Statuses() {
			// The node may be a deposed leader that does not know it yet.
			if s.Role == raft.Leader {
				n.compare(s.Key.Group)
			}
		}
	})
}

// compare continues the pass over a group until it ends or fails.
func (n *node) compare(g raft.GroupID) {
	w, proc, pass := n.w, n.process, n.w.comparisons.forGroup(g)
	if pass.running {
		return
	}
	pass.running = true
	// A wiped node may still be a member, but its replica cannot be compared, so its verdict does not count.
	isUnequal := func(v multiraft.Verdict) bool { return v.Finding != multiraft.Equal && w.find(v.Member.Node) != nil }
	w.startTask(func() {
		defer func() { pass.running = false }()
		for (blockingCaller{n, proc}).sleep(context.Background(), 0) == nil {
			result, err := proc.host.CompareTrusting(context.Background(), g, statestore.KeyRange{Lo: pass.nextKey}, pass.trusted)
			w.note("compare", n.num, uint64(g), uint64(result.Index), func() string { return fmt.Sprint(result.Replicas, err) })
			equal := err == nil && !slices.ContainsFunc(result.Replicas, isUnequal)
			if err != nil {
				return
			}
			if pass.isFinal && !equal {
				return
			}
			if equal {
				w.counts.Compared++
			}
			pass.nextKey = result.Next
			if result.Next == nil {
				pass.done = pass.isFinal
				return
			}
		}
	}, n.runUntilIdleFunc(proc))
}

// comparedAll runs the final pass over all groups, and reports whether it is complete.
func (w *world) comparedAll() bool {
	complete := true
	for _, r := range w.replicas() {
		g := r.Key.Group
		if !w.comparisons.forGroup(g).isFinal {
			w.comparisons[g] = &comparison{isFinal: true}
		}
		if w.comparisons[g].done {
			continue
		}
		complete = false
		if r.Role == raft.Leader {
			r.n.compare(g)
		}
		if w.now-w.healedAt > healedWithin {
			w.fail("Progress", "the replicas of group %d were not found equal%s", g, w.describe())
		}
	}
	return complete
}

// foundDifference is called for each comparison that finds a difference, including the comparisons that moves and
// snapshots make. It checks the property No False Alarm.
func (w *world) foundDifference(g raft.GroupID, c multiraft.Comparison) {
	for _, v := range c.Replicas {
		isTampered := func(v multiraft.Verdict) bool {
			return w.tampered[raft.ReplicaKey{Group: g, Replica: v.Member.Replica}]
		}
		if isTampered(v) && v.Finding == multiraft.Different {
			w.outvoted[raft.ReplicaKey{Group: g, Replica: v.Member.Replica}] = true
		}
		if isTampered(v) || (v.Finding == multiraft.Disputed && slices.ContainsFunc(c.Replicas, isTampered)) {
			continue
		}
		if (v.Finding == multiraft.Different || v.Finding == multiraft.Disputed) && !w.wrong.explains(g, v) {
			w.fail("No False Alarm", "group %d at index %d: replica %d is %v: %s", g, c.Index, v.Member.Replica, v.Finding, differencesOf(c))
		}
	}
}

func differencesOf(c multiraft.Comparison) string {
	var differences []multiraft.Difference
	for _, v := range c.Replicas {
		differences = append(differences, v.Differences...)
	}
	return fmt.Sprintf("%.100q", differences)
}
