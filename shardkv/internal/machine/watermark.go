package machine

import (
	"container/heap"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// Fold replaces what the shards remember of a session by one watermark of the group. It needs level 4. The package
// comment explains it.
type Fold struct {
	ID        SessionID
	Watermark uint64 // the session never gives this number, and waits for no lower one in any shard
}

func (*Fold) isCommand() {}

const (
	// foldAnswersMax limits what one Fold deletes; other shards keep the session until the next one. Slots must not
	// count: a replica that has restarted may know fewer of them than the others.
	foldAnswersMax = 4096
	// watermarkAnswer is recorded under a watermark. Stored answers are recognized by it, so it must not change.
	watermarkAnswer = "the number is a watermark of the session"
	answerHeadMax   = 3*binary.MaxVarintLen64 + 2 // of a closed number: all but its message
)

// WatermarksMax limits the folded sessions of a group. Each costs a recorded answer in a shard that moves.
func (l Limits) WatermarksMax() int { return max(l.sessionsMax()/16, 2) }

// Crowded reports whether the leader should fold sessions.
func (m *Machine) Crowded() bool {
	return m.state.Level >= protocol.Level4 && m.kept.sessions >= m.Limits.sessionsMax()/2
}

func watermarkKey(id SessionID) []byte { return id.append([]byte{kindWatermark}) }

// folds reports whether sessions of the shard may be folded. Those of a copy that moves must stay in it.
func (sh *Shard) folds() bool { return sh.State == ShardOwned && sh.imported == nil }

// within reports whether a watermark says all that has to be known of the session.
func (s *sessionState) within(watermark uint64) bool {
	answers := s.answers()
	return s.pins == 0 && len(answers) > 0 && answers[len(answers)-1].seq <= watermark
}

func (m *Machine) applyFold(b *statestore.Batch, c *Fold) (*Answer, error) {
	if m.state.Level < protocol.Level4 {
		return refused("the group has not got the feature level for folding sessions"), nil
	}
	var from []*Shard
	answers := 0
	for _, sh := range m.order {
		if s := sh.sessions.get(c.ID); s != nil && sh.folds() && s.within(c.Watermark) && answers < foldAnswersMax {
			from, answers = append(from, sh), answers+len(s.answers())
		}
	}
	least := 2 // a new watermark takes room too
	if m.watermarks[c.ID] != 0 {
		least = 1
	}
	if len(from) < least || !m.raiseWatermark(b, c.ID, c.Watermark) {
		return new(Answer), nil
	}
	for _, sh := range from {
		if err := m.fold(b, sh, c.ID); err != nil {
			return nil, err
		}
	}
	return new(Answer), nil
}

// fold deletes a session of a shard. The group must have a watermark that it is within.
func (m *Machine) fold(b *statestore.Batch, sh *Shard, id SessionID) error {
	err := m.endSession(b, sh, id, sh.sessions.get(id))
	sh.sessions.dropRemoved()
	return err
}

// dropRemoved keeps removed sessions from piling up in the heap.
func (t *sessions) dropRemoved() {
	if len(t.ends) <= 2*len(t.byID)+4 {
		return
	}
	t.ends = t.ends[:0]
	for id, s := range t.byID {
		if !s.aside {
			t.ends = append(t.ends, id)
		}
	}
	heap.Init(&t.ends)
}

// raiseWatermark stores a watermark, unless the session has a higher one. If there is no room, the oldest watermarks
// end early. It returns false if all are too young for that.
func (m *Machine) raiseWatermark(b *statestore.Batch, id SessionID, to uint64) bool {
	was, most := m.watermarks[id], m.Limits.WatermarksMax()
	if was == 0 && len(m.watermarks) >= most {
		m.endWatermarks(b, m.state.Time-m.Limits.youngMs()-1, 1+most/16)
		if len(m.watermarks) >= most {
			return false
		}
	}
	if to > was {
		m.watermarks[id] = to
		m.ends = min(m.ends, id.endsAt())
		b.Set(watermarkKey(id), binary.AppendUvarint(nil, to))
	}
	return true
}

// endWatermarks ends the oldest folded sessions that were born through a time, at most so many. Any served shard may
// have had them. A shard that was handed off has taken them along.
func (m *Machine) endWatermarks(b *statestore.Batch, born int64, most int) {
	var over []SessionID
	for id := range m.watermarks {
		if id.Birth <= born {
			over = append(over, id)
		}
	}
	if len(over) == 0 {
		return
	}
	slices.SortFunc(over, SessionID.Compare)
	over = over[:min(len(over), most)]
	for _, id := range over {
		delete(m.watermarks, id)
		b.Delete(watermarkKey(id))
	}
	last := over[len(over)-1].Birth
	for _, sh := range m.order {
		if sh.State.Serves() && sh.Ended <= last {
			m.endedThrough(sh, last)
		}
	}
}

// openNew opens a session that the shard does not know, and that has not ended there. If it was folded, the shard
// records the watermark as a closed number, and takes only higher ones. It then needs the group's watermark no more.
func (m *Machine) openNew(b *statestore.Batch, sh *Shard, id SessionID) (*sessionState, error) {
	s := sh.sessions.open(id)
	m.noteEnd(sh)
	if mark := m.watermarks[id]; mark != 0 {
		return s, m.record(b, s, number{shard: sh, id: id, seq: mark, lowest: mark}, closed(watermarkAnswer))
	}
	return s, nil
}

// unfoldAll puts the group's watermarks into a shard that begins to move.
func (m *Machine) unfoldAll(b *statestore.Batch, sh *Shard) error {
	for _, id := range slices.SortedFunc(maps.Keys(m.watermarks), SessionID.Compare) {
		// A session that has ended here may have had answers above its watermark. It must stay unknown.
		if sh.sessions.get(id) == nil && id.Birth >= sh.Ended {
			if _, err := m.openNew(b, sh, id); err != nil {
				return err
			}
		}
	}
	return nil
}

// foldMoved undoes unfoldAll after the move, in the group that serves the shard now. Otherwise each shard that arrives
// would bring all clients that have gone.
func (m *Machine) foldMoved(b *statestore.Batch, sh *Shard) error {
	if m.state.Level < protocol.Level4 || !sh.folds() {
		return nil
	}
	room := true
	for _, id := range slices.SortedFunc(maps.Keys(sh.sessions.byID), SessionID.Compare) {
		mark, err := m.onlyWatermark(b, sh, id)
		if err != nil {
			return err
		}
		if mark == 0 || !room && m.watermarks[id] == 0 {
			continue
		}
		if !m.raiseWatermark(b, id, mark) {
			room = false
		} else if err := m.fold(b, sh, id); err != nil {
			return err
		}
	}
	return nil
}

// onlyWatermark returns the watermark that a shard has recorded for a session, if it has nothing else. Otherwise it
// returns 0.
func (m *Machine) onlyWatermark(b *statestore.Batch, sh *Shard, id SessionID) (uint64, error) {
	s := sh.sessions.get(id)
	head := s.bytes - len(watermarkAnswer)
	if len(s.answers()) != 1 || s.pins > 0 || head < 0 || head > answerHeadMax { // without reading
		return 0, nil
	}
	k := s.answers()[0]
	a, err := m.recorded(b, number{shard: sh, id: id, seq: k.seq}, k)
	if err != nil || a.Message != watermarkAnswer {
		return 0, err
	}
	return k.seq, nil
}

func (m *Machine) restoreWatermarks(view *statestore.View) error {
	clear(m.watermarks)
	it := view.NewIter([]byte{kindWatermark}, []byte{kindWatermark + 1})
	for ok := it.First(); ok; ok = it.Next() {
		mark, n := binary.Uvarint(it.Value())
		if len(it.Key()) != kindBytes+clientBytes || n != len(it.Value()) || mark == 0 {
			it.Close()
			return errMalformed
		}
		id := sessionOf(it.Key()[kindBytes:])
		m.watermarks[id], m.ends = mark, min(m.ends, id.endsAt())
	}
	return it.Close()
}
