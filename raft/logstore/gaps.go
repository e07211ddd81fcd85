package logstore

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

var errAppliedUnknown = errors.New("entries are missing, and it is not known whether they were applied")

// Applied identifies the last entry that a state machine has applied durably.
type Applied struct {
	Index raft.Index
	// Term is 0 if the state comes from a snapshot, because the log may then have another entry at Index.
	Term raft.Term
}

// Mended returns the path of a damaged file that Open has skipped because none
// of its entries is needed. It returns "" if there is no such file, or if the
// log has lost its end (see Cut). If entries were missing and it is not known
// which file had them, it returns the path of the segments' directory.
func (s *Store) Mended() string {
	if s.cut {
		return ""
	}
	return s.skippedFile
}

// closeGaps handles entries that Open did not find when it replayed the log's files, because a file is damaged or missing.
// If the state machine has applied them, they are not needed, and the log is compacted past them. The log's new start needs
// a term, which the cases of the switch take from the log or from the state machine.
//
// A log that has lost its end may also lack old entries, because they had been copied from an old segment to the end that
// was lost. All replicas then become suspect (they do not vote until a leader has repaired them), so it is safe to truncate
// a log at its first remaining gap.
func (s *Store) closeGaps(side sideFiles) error {
	incomplete := slices.DeleteFunc(s.allGroups(), func(g *group) bool { return g.lastMissing() == 0 })
	if len(incomplete) == 0 || s.options.Applied == nil {
		return nil
	}
	replicas := slices.Collect(maps.Keys(s.groups))
	// A log that has lost its end may lack the newest replicas, but the votes file has them.
	for id := range side.votes.replicas {
		if s.groups[id] == nil {
			replicas = append(replicas, id)
		}
	}
	applied, err := s.options.Applied(replicas)
	if err != nil {
		return fmt.Errorf("%w: %w", errAppliedUnknown, err)
	}
	for _, g := range incomplete {
		switch lastMissing, state := g.lastMissing(), applied[g.id]; {
		case state.Index < lastMissing:
		case lastMissing == g.last:
			g.compact(logStart{index: g.last, term: g.lastTerm})
		case state.Index > lastMissing:
			g.compact(logStart{index: lastMissing + 1, term: g.terms.termAt(lastMissing + 1)})
		case state.Term != 0:
			g.compact(logStart{index: lastMissing, term: state.Term})
		}
		if side.cutReason(s.seq) != "" {
			g.endBeforeGaps()
		}
	}
	s.skippedFile = s.sidePath(segmentsDir)
	return nil
}

// endBeforeGaps removes the first missing entry of a log, and all later ones.
func (g *group) endBeforeGaps() {
	last := g.begin.index
	for _, r := range g.runs {
		if r.first > last+1 {
			break
		}
		last = r.last
	}
	g.truncate(last + 1)
	// This cannot fail, because the index is within the log.
	g.lastTerm, _ = g.term(last)
}

// lastMissing returns the last index of the log whose entry was not found in
// any segment, or 0 if all entries were found.
func (g *group) lastMissing() raft.Index {
	index := g.last
	for _, r := range slices.Backward(g.runs) {
		if r.last < index {
			break
		}
		index = r.first - 1
	}
	if index <= g.begin.index {
		return 0
	}
	return index
}

// checkComplete checks at the end of a replay that every log has all its entries.
func (s *Store) checkComplete() error {
	for id, g := range s.groups {
		if index := g.lastMissing(); index != 0 {
			return fmt.Errorf("group %d replica %d: entry %d of %d..%d is missing, so a file of the log must be missing",
				id.Group, id.Replica, index, g.begin.index+1, g.last)
		}
		g.sizes = sizeLedger{}
		for _, r := range g.runs {
			g.sizes.addRun(r.first, r.last, int64(r.bytes))
		}
	}
	return nil
}
