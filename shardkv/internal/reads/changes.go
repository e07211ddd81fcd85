package reads

import (
	"slices"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// To read from several groups, the client asks each group twice. The first response has the write count of each shard.
// The second request is a check: it asks whether any of the keys may have changed since that count. If none has, all
// values existed at the same time: after the first responses and before the second requests.

// mayHaveChanged reports whether any of the keys may have changed since the shard's write count
// was p.SinceWriteCount. The given answer has their current state.
func (s *Source) mayHaveChanged(p *requests.PartRead, c machine.Copy, answer *machine.Answer) (bool, error) {
	absent := make(map[string]bool)
	for i := range p.Query.Ops {
		key := p.Query.Ops[i].Key
		if answer.Results[i].Existed {
			if answer.Results[i].Version > p.SinceWriteCount {
				return true, nil
			}
			continue
		}
		if _, isStillStored, err := machine.ReadKey(s.view, c.Shard, c.Incarnation, key); isStillStored || err != nil {
			return true, err
		}
		absent[string(key)] = true
	}
	return len(absent) > 0 && s.mayHaveWritten(p, absent), nil
}

// mayHaveWritten reports whether any of the keys may have been written since the shard's write count
// was p.SinceWriteCount. The keys are absent, so only the history can tell.
func (s *Source) mayHaveWritten(p *requests.PartRead, keys map[string]bool) bool {
	history := s.replica.History
	shardHistory, publishedIndex, known := history.Shard(p.Shard)
	if !known || publishedIndex < s.applied {
		return true
	}
	if shardHistory.LastVersion <= p.SinceWriteCount {
		return false
	}
	r := machine.HistoryReader{History: history}
	buf, isHistoryLost := make([]byte, 64<<10), false
	for {
		b, isEnd := r.Read(buf, slices.Values([]shardmap.ShardID{p.Shard}), func(_ shardmap.ShardID, current machine.ShardHistory) {
			isHistoryLost = isHistoryLost || current.BeginVersion > p.SinceWriteCount
		})
		if isHistoryLost {
			return true
		}
		for {
			e, rest, ok := machine.CutEvent(b)
			if !ok {
				break
			}
			if e.Shard == p.Shard && e.Version > p.SinceWriteCount && touches(&e, keys) {
				return true
			}
			r.Offset += uint64(len(b) - len(rest))
			b = rest
		}
		if isEnd {
			return false
		}
	}
}

// touches reports whether an event may have changed one of the keys.
func touches(e *machine.Event, keys map[string]bool) bool {
	if e.Kind != machine.EventClear {
		return keys[string(e.Key)]
	}
	span, err := machine.DecodeSpan(e.Value)
	if err != nil {
		return true
	}
	for key := range keys {
		if span.Contains([]byte(key)) {
			return true
		}
	}
	return false
}
