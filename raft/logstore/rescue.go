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

// rescue moves the entries out of a damaged segment. It also empties all older segments, because the chain of segments
// cannot have a gap. The writer accesses it during a turn, and Store.rescue between turns.
type rescue struct {
	target *segment
	// durable maps a replica to the index that its state machine has applied durably. Its log may be compacted that
	// far.
	durable map[raft.ReplicaKey]raft.Index
	// remaining lists the runs that are still to be moved, oldest segment first.
	remaining []rescueItem
	// blocked is the last index of remaining[0] if that run can be neither read nor compacted, and otherwise 0.
	blocked raft.Index
	// done is true once the file has been deleted.
	done bool
}

type rescueItem struct {
	moveItem
	segment uint64
}

// rescue empties a segment that is marked as damaged, and returns when the writer has deleted its file.
func (s *Store) rescue(ctx context.Context, target *segment, flush FlushState) error {
	r := &rescue{target: target, durable: map[raft.ReplicaKey]raft.Index{}}
	for {
		err := s.changeWithin(ctx, func(t *turn) error {
			// If two rescues share a turn, only the later one advances. The other tries again.
			t.rescue = r
			return nil
		})
		switch {
		case err != nil || r.done:
			return err
		case r.blocked != 0:
			err = r.unblock(ctx, s, flush)
		case len(r.remaining) == 0:
			err = tick.Sleep(ctx, rescueWait)
		}
		if err != nil {
			return err
		}
	}
}

// unblock flushes the state machine whose unreadable entries block the rescue, so that they can be compacted. It fails
// if the state machine has not applied them. If a reader needs them too, the store stops, because the replica would
// wait for them forever. The next Open then truncates the log, and the leader sends the entries again.
func (r *rescue) unblock(ctx context.Context, s *Store, flush FlushState) error {
	g := r.remaining[0].g
	durable, err := flush(ctx, g.id)
	if err != nil {
		return err
	}
	if durable < r.blocked {
		err = fmt.Errorf("group %d has not applied the unreadable entries from %d on", g.id.Group, r.remaining[0].first)
		if current, _ := s.group(g.id); current == g && raft.Index(g.unreadable.Load()) >= r.blocked {
			s.stop.Fail(fmt.Errorf("the log is damaged: %w", err))
		}
		return err
	}
	r.durable[g.id] = durable
	r.blocked = 0
	return nil
}

// encode adds the next step of the rescue to a turn, after the turn's requests.
func (r *rescue) encode(s *Store, t *turn) {
	r.done = !s.files.has(r.target)
	if len(r.remaining) == 0 && slices.Contains(s.files.used, r.target) {
		r.choose(s)
	}
	for moved := 0; len(r.remaining) > 0 && moved < moveBytesMax; r.remaining = r.remaining[1:] {
		item := r.remaining[0]
		old, valid := item.valid()
		if !valid || old.segment.header.number != item.segment {
			continue
		}
		if entries, err := item.g.salvage(old); err == nil {
			moved += s.encodeMove(t, item.g, entries)
			continue
		}
		old.segment.damaged.Store(true)
		if moved > 0 {
			// Compact in the next turn. This turn's moves take effect after its frame is written, so they would bring
			// compacted runs back.
			return
		}
		b := logStart{index: old.last, term: item.g.terms.of(old.last)}
		if b.index > r.durable[item.g.id] {
			r.blocked = b.index
			return
		}
		s.log.Warn("compacting a log past unreadable entries, which the state machine has applied",
			"group", item.g.id.Group, "replica", item.g.id.Replica, "through", b.index)
		s.encodeCompact(item.g.id, b)
	}
}

// choose lists the runs in the target segment and in all older ones.
func (r *rescue) choose(s *Store) {
	for _, g := range s.all() {
		g.mu.RLock()
		for _, old := range g.runs {
			if number := old.segment.header.number; number <= r.target.header.number {
				r.remaining = append(r.remaining, rescueItem{moveItem{g, old.first}, number})
			}
		}
		g.mu.RUnlock()
	}
	slices.SortStableFunc(r.remaining, func(a, b rescueItem) int { return cmp.Compare(a.segment, b.segment) })
}

// salvage returns the entries of a run from memory, or else from its file. Each run has its own checksum, so most
// runs of a damaged segment are readable. Only the writer may call it.
func (g *group) salvage(r run) ([]raft.Entry, error) {
	if entries, _ := g.recent(r.first, r.last+1, math.MaxInt); entries != nil {
		return entries, nil
	}
	return r.read(g.id, r.first, r.last)
}
