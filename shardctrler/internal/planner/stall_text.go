package planner

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
)

// stallWarningsMax limits the warnings about stalls. One more counts the rest.
const stallWarningsMax = 8

// Stall is a goal that has made no progress for StallAfter or longer, although no operator holds it.
type Stall struct {
	Goal
	Idle time.Duration
	// Cause is empty if it is not known.
	Cause phrase.Text
}

// StallWarnings describes stalls, which must be sorted by kind and ID. Those with the same work and cause share a line.
func StallWarnings(stalls []Stall, names phrase.Names) (lines []string) {
	var alike [][]Stall
	lineOf, omitted := make(map[[2]string]int), 0
	for _, s := range stalls {
		key := [2]string{s.work, s.Cause.String()}
		switch i, isKnown := lineOf[key]; {
		case isKnown:
			alike[i] = append(alike[i], s)
		case len(alike) < stallWarningsMax:
			lineOf[key] = len(alike)
			alike = append(alike, []Stall{s})
		default:
			omitted++
		}
	}
	for _, a := range alike {
		lines = append(lines, stallWarning(a).Show(names))
	}
	if omitted > 0 {
		lines = append(lines, fmt.Sprintf("more groups or shards make no progress (%d): see `flotilla move list`", omitted))
	}
	return lines
}

func stallWarning(alike []Stall) phrase.Text {
	first, idle := alike[0], alike[0].Idle
	var ids []uint64
	var nodes []raft.NodeID
	for _, s := range alike {
		ids, idle = append(ids, s.ID), min(idle, s.Idle)
		if nodes = append(nodes, s.Lost...); len(s.Lost) == 0 {
			nodes = append(nodes, s.Drained...)
		}
	}
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)
	subject := idsSubject("group", ids)
	switch {
	case first.Kind == GoalShard:
		subject = idsSubject("shard", ids)
	case len(first.Lost) > 0:
		subject = phrase.New("%s after the loss of %s", subject, namedNodes(nodes))
	case len(first.Drained) > 0:
		subject = phrase.New("%s from %s", subject, namedNodes(nodes))
	}
	cause := first.Cause
	if cause.String() == "" {
		cause = phrase.New("the cause is not known: see `flotilla events`, and please report this")
	}
	return phrase.New("%s %s has made no progress for %d min: %s", first.work, subject, int(idle.Minutes()), cause)
}

// namedNodes lists nodes so that each is shown with its name. There must be at least one.
func namedNodes(nodes []raft.NodeID) phrase.Text {
	const shownMax = 5
	list := phrase.New("node %d", phrase.Node(nodes[0]))
	for _, id := range nodes[1:min(len(nodes), shownMax)] {
		list = phrase.New("%s, node %d", list, phrase.Node(id))
	}
	if len(nodes) > shownMax {
		return phrase.New("%s and %d more", list, len(nodes)-shownMax)
	}
	return list
}
