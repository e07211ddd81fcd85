package logstore

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
)

// rescueWait is the polling interval while a reader still uses a segment that is to be deleted.
const rescueWait = 10 * time.Millisecond

// rescue copies the entries that are still needed from a damaged file of the log (a segment) to the end of the log, so that
// the file can be deleted. It also empties all older segments, because their chain cannot have a gap. It needs no lock: the
// writer goroutine uses it only during a turn (one batch of writes), and Store.rescue only between turns.
type rescue struct {
	target *segment
	// applied maps a replica to the index that its state machine has applied durably. Its log may be compacted that
	// far.
	applied map[raft.ReplicaKey]raft.Index
	// remaining lists the runs (records of consecutive entries) that are still to be moved, oldest segment first.
	remaining []rescueItem
	// blockedThrough is the last index of remaining[0] if that run can be neither read nor compacted, and otherwise 0.
	blockedThrough raft.Index
	// done is true once the file has been deleted.
	done bool
}

type rescueItem struct {
	moveItem
	segmentNumber uint64
}

// rescue empties a segment that is marked as damaged, and returns when the writer has deleted its file.
func (s *Store) rescue(ctx context.Context, target *segment, flush flushState) error {
	r := &rescue{target: target, applied: map[raft.ReplicaKey]raft.Index{}}
	for {
		err := s.changeWithin(ctx, func(t *turn) error {
			// If two rescues share a turn, only the one that was queued last makes progress. The other tries again in
			// its next iteration.
			t.rescue = r
			return nil
		})
		switch {
		case err != nil || r.done:
			return err
		case r.blockedThrough != 0:
			err = r.unblock(ctx, s, flush)
		case len(r.remaining) == 0:
			err = tick.Sleep(ctx, rescueWait)
		}
		if err != nil {
			return err
		}
	}
}

// unblock flushes the state machine whose unreadable entries block the rescue,
// so that those entries can be compacted. It returns an error if the state
// machine has not applied them. If a read of those entries has failed too, it
// also stops the store, because the replica would wait for them forever. The
// next Open then truncates the log, and the leader sends the entries again.
func (r *rescue) unblock(ctx context.Context, s *Store, flush flushState) error {
	g := r.remaining[0].g
	durable, err := flush(ctx, g.id)
	if err != nil {
		return err
	}
	if durable < r.blockedThrough {
		err = fmt.Errorf("group %d has not applied the unreadable entries from %d on", g.id.Group, r.remaining[0].first)
		if current, _ := s.group(g.id); current == g && raft.Index(g.unreadableThrough.Load()) >= r.blockedThrough {
			s.stop.Fail(fmt.Errorf("the log is damaged: %w", err))
		}
		return err
	}
	r.applied[g.id] = durable
	r.blockedThrough = 0
	return nil
}

// encode adds the next step of the rescue to a turn, after the turn's requests.
func (r *rescue) encode(s *Store, t *turn) {
	r.done = !s.files.exists(r.target)
	if len(r.remaining) == 0 && slices.Contains(s.files.used, r.target) {
		r.choose(s)
	}
	for movedBytes := 0; len(r.remaining) > 0 && movedBytes < moveBytesMax; r.remaining = r.remaining[1:] {
		item := r.remaining[0]
		run, valid := item.validRun()
		if !valid || run.segment.header.number != item.segmentNumber {
			continue
		}
		if entries, err := item.g.salvage(run); err == nil {
			movedBytes += s.encodeMove(t, item.g, entries)
			continue
		}
		run.segment.damaged.Store(true)
		if movedBytes > 0 {
			// Postpone the compaction to the next turn. The entries that this turn has
			// moved get their new positions only after its frame is written. That would
			// add them to the log again after the compaction has removed them.
			return
		}
		start := logStart{index: run.last, term: item.g.terms.termAt(run.last)}
		if start.index > r.applied[item.g.id] {
			r.blockedThrough = start.index
			return
		}
		s.log.Warn("compacting a log past unreadable entries, which the state machine has applied",
			"group", item.g.id.Group, "replica", item.g.id.Replica, "through", start.index)
		s.encodeCompact(item.g.id, start)
	}
}

// choose lists the runs in the target segment and in all older ones.
func (r *rescue) choose(s *Store) {
	for _, g := range s.allGroups() {
		g.mu.RLock()
		for _, run := range g.runs {
			if number := run.segment.header.number; number <= r.target.header.number {
				r.remaining = append(r.remaining, rescueItem{moveItem{g, run.first}, number})
			}
		}
		g.mu.RUnlock()
	}
	slices.SortStableFunc(r.remaining, func(a, b rescueItem) int { return cmp.Compare(a.segmentNumber, b.segmentNumber) })
}

// salvage returns the entries of a run from memory, or else from its file. Each run has its own checksum, so most
// runs of a damaged segment are readable. Only the writer may call it.
func (g *group) salvage(r run) ([]raft.Entry, error) {
	if entries, _ := g.readTail(r.first, r.last+1, math.MaxInt); entries != nil {
		return entries, nil
	}
	return r.read(g.id, r.first, r.last)
}
