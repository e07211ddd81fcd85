package shardkv

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// folds chooses the sessions that the leader of a crowded group folds. A write adds at most one session to a shard. So
// after every few writes, the leader folds the sessions with the most writes since their last fold.
type folds struct {
	underWay atomic.Int32 // commands

	mu      sync.Mutex // guards what follows
	writers map[machine.SessionID]*writer
	writes  int // since the last round
}

// writer is a session that has written while the group was crowded.
type writer struct {
	machine.Fold
	writes int
}

// note counts a write, and returns the folds that are due.
//
// With the usual limit a round follows 1,024 writes. It takes sessions with 16 writes or more, until they have twice
// as many writes as that. So it catches up after a delay, and has at most 128 commands.
func (f *folds) note(c machine.Fold, writersMax int) (due []machine.Fold) {
	f.mu.Lock()
	defer f.mu.Unlock()
	w := f.writers[c.ID]
	if w == nil {
		if f.writers == nil || len(f.writers) >= writersMax {
			f.writers = make(map[machine.SessionID]*writer)
		}
		w = &writer{Fold: c}
		f.writers[c.ID] = w
	}
	w.Watermark, w.writes, f.writes = max(w.Watermark, c.Watermark), w.writes+1, f.writes+1
	round := max(writersMax/16, 2)
	if f.writes < round || f.underWay.Load() > 0 {
		return nil
	}
	left, least := 2*round, max(round/64, 2)
	f.writes = 0
	for _, w := range slices.SortedFunc(maps.Values(f.writers), busierFirst) {
		if left <= 0 || w.writes < least {
			break
		}
		due, left = append(due, w.Fold), left-w.writes
		delete(f.writers, w.ID)
	}
	f.underWay.Store(int32(len(due)))
	return due
}

func busierFirst(a, b *writer) int { return cmp.Or(b.writes-a.writes, a.ID.Compare(b.ID)) }

// noteWatermark takes the watermark of a request, if the group needs room for sessions. A fold that fails is not
// repeated: the session's next writes lead to another.
func (g *group) noteWatermark(host Host, s *flotillav1.Session) {
	if s.GetWatermark() == 0 || s.Watermark >= s.Lowest || !g.machine.crowded.Load() {
		return
	}
	c := machine.Fold{ID: machine.SessionID{Client: s.ClientId, Birth: s.BirthMs}, Watermark: s.Watermark}
	for _, due := range g.folds.note(c, g.machine.state.Limits.WatermarksMax()) {
		host.ProposeUrgent(g.id, machine.EncodeCommand(&due), func(multiraft.Result) { g.folds.underWay.Add(-1) })
	}
}
