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

// sessionCompactor chooses which sessions the leader compacts if its group has too many. A session has a
// record in each shard that it has written. Compacting it (a machine.CompactSession) replaces those records by one
// watermark, the sequence number below which the client waits for no response. A write adds at most one
// such record, so the sessions that have written most since their last compaction probably have the most records.
// The leader compacts those, in rounds; see countWrite.
type sessionCompactor struct {
	// inFlight is the number of compaction commands that are not applied yet.
	inFlight atomic.Int32

	mu      sync.Mutex // mu guards the fields below.
	writers map[machine.SessionID]*writingSession
	// writesSinceRound counts the writes since the last round, in which sessions were selected for compaction.
	writesSinceRound int
}

// writingSession is a session that has written while the group had too many sessions.
type writingSession struct {
	machine.CompactSession
	writes int
}

// countWrite counts a write, and returns the compactions that are due. The argument session holds the session and the
// watermark of the write. writersMax limits the sessions that are tracked, and the size of a round derives from it.
//
// With the default limit, a round of compactions starts after 1,024 writes. It selects sessions with at
// least 16 writes each, until they account for 2,048 writes. That is twice as many writes as lie between two
// rounds, so compaction catches up after a delay. A round has at most 128 commands.
func (s *sessionCompactor) countWrite(session machine.CompactSession, writersMax int) (due []machine.CompactSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w := s.writers[session.ID]
	if w == nil {
		if s.writers == nil || len(s.writers) >= writersMax {
			s.writers = make(map[machine.SessionID]*writingSession)
		}
		w = &writingSession{CompactSession: session}
		s.writers[session.ID] = w
	}
	w.Watermark = max(w.Watermark, session.Watermark)
	w.writes++
	s.writesSinceRound++
	roundWrites := max(writersMax/16, 2)
	if s.writesSinceRound < roundWrites || s.inFlight.Load() > 0 {
		return nil
	}
	writesToCover, writesMin := 2*roundWrites, max(roundWrites/64, 2)
	s.writesSinceRound = 0
	for _, w := range slices.SortedFunc(maps.Values(s.writers), busierFirst) {
		if writesToCover <= 0 || w.writes < writesMin {
			break
		}
		due = append(due, w.CompactSession)
		writesToCover -= w.writes
		delete(s.writers, w.ID)
	}
	s.inFlight.Store(int32(len(due)))
	return due
}

func busierFirst(a, b *writingSession) int { return cmp.Or(b.writes-a.writes, a.ID.Compare(b.ID)) }

// noteWatermark uses the watermark of a request to compact sessions, if the group has too
// many. A failed compaction is not retried, because the session's next writes trigger
// another.
func (g *group) noteWatermark(host Host, s *flotillav1.Session) {
	if s.GetWatermark() == 0 || s.Watermark >= s.Lowest || !g.machine.hasTooManySessions.Load() {
		return
	}
	session := machine.CompactSession{ID: machine.SessionID{Client: s.ClientId, Birth: s.BirthMs}, Watermark: s.Watermark}
	for _, due := range g.compactor.countWrite(session, g.machine.state.Limits.WatermarksMax()) {
		host.ProposeUrgent(g.id, machine.EncodeCommand(&due), func(multiraft.Result) { g.compactor.inFlight.Add(-1) })
	}
}
