package goal

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
)

// Goal is the state that an operator's command (an order) should lead to, such as a node without replicas. --wait waits for
// it.
type Goal struct {
	// check compares the cluster with the goal. It must be pure, because a wait also applies it to the state that a dry run
	// of the planner ends in; see Goal.deadEnd.
	check func(Facts) Progress
	needs needs
	// copies is the kind of copies that lead to the goal. A Progress may raise it.
	copies copyKind
}

// needs selects the facts that a goal reads besides the map. Each costs a call in every poll.
type needs struct{ config, status, shards, queue, settings bool }

// copyKind classifies the copies (shard moves and new replicas) that lead to a goal, by what can delay them. So a wait does
// not blame flotilla move pause for a slow repair, which is never paused. What delays one kind also delays the later ones.
type copyKind int

const (
	// noCopies means that the goal copies no data. A dry run says nothing about such a goal.
	noCopies copyKind = iota
	// repairCopies run even in a pause.
	repairCopies
	// orderedCopies wait for the end of a pause.
	orderedCopies
	// balancingCopies also wait for the end of a cancellation that is older than the order.
	balancingCopies
)

// Progress says how far a goal is from being reached.
type Progress struct {
	// Left counts what remains to be done. The goal is reached if it is 0, and Undone is empty.
	Left int
	// Text describes what is left, or what has been reached.
	Text string
	// Undone says why the cluster no longer pursues the goal. It is empty if it does.
	Undone string
	// obstacle is what blocks the goal, if its check has found that out.
	obstacle string
	// needsOperator is true if neither a node's return nor the end of a maintenance removes the obstacle.
	needsOperator bool
	// groups lists the groups that must have a leader for the work that is left.
	groups []uint64
	// shards lists the shards that have yet to move.
	shards []uint64
	// copies is the kind of copies that are left, if that is a later kind than the goal's.
	copies copyKind
}

// copiesLeft returns the kind of copies that are left.
func (g Goal) copiesLeft(p Progress) copyKind { return max(g.copies, p.copies) }

// listText names up to a few dozen IDs after a noun, as in "shards 0-63 100".
func listText(noun string, ids []uint64) string {
	const idsBytesMax = 120
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	switch text := phrase.IDs(ids); {
	case len(ids) == 1:
		return noun + " " + text
	case len(text) <= idsBytesMax:
		return noun + "s " + text
	}
	return fmt.Sprintf("%d %ss from %d to %d", len(ids), noun, ids[0], ids[len(ids)-1])
}

// groupsLeft returns the progress of a goal that each group reaches by itself. The format takes the list of groups.
func groupsLeft(groups []uint64, format, reached string) Progress {
	if len(groups) == 0 {
		return Progress{Text: reached}
	}
	return Progress{Left: len(groups), Text: fmt.Sprintf(format, listText("group", groups)), groups: groups}
}

const cancelled = "flotilla move cancel --all has cancelled its copies"
