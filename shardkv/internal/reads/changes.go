package reads

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// To read from several groups, the client asks each group twice. The first response has the write count of each shard.
// The second request is a check: it asks whether any of the keys may have changed since that count. If none has, all
// values existed at the same time: after the first responses and before the second requests.
//
// The Redis port uses the same two requests for the absent keys of WATCH, with PartRead.IsAbsent.

// mayHaveChanged reports whether any of the keys may have changed since the shard's write count
// was p.SinceWriteCount. The given answer has their current state.
func (s *Source) mayHaveChanged(p *requests.PartRead, c machine.Copy, answer *machine.Answer) (bool, error) {
	if hasNewerRecord(p, answer) {
		return true, nil
	}
	absent := make(map[string]bool)
	for i := range p.Query.Ops {
		key := p.Query.Ops[i].Key
		if answer.Results[i].Existed {
			continue
		}
		if _, isStillStored, err := machine.ReadKey(s.view, c.Shard, c.Incarnation, key); isStillStored || err != nil {
			return true, err
		}
		absent[string(key)] = true
	}
	if len(absent) == 0 {
		return false, nil
	}
	// Absent keys have no versions, so only the history can tell.
	if _, publishedIndex, known := s.replica.History.Shard(p.Shard); !known || publishedIndex < s.applied {
		return true, nil
	}
	return s.mayHaveEvent(p, func(e *machine.Event) bool { return touches(e, absent) }), nil
}

// hasNewerRecord reports whether one of the existing keys may have been written after p.SinceWriteCount.
//
// A page does not count as a write, and gets the version of the shard's next one. So a page with the version
// p.SinceWriteCount+1 may be older than the first read. Its owner tells, because it changes whenever a page does. That
// is not so for receipts, which are only named like pages.
func hasNewerRecord(p *requests.PartRead, answer *machine.Answer) bool {
	ownersToCheck := make(map[string]bool)
	for i := range p.Query.Ops {
		key, r := p.Query.Ops[i].Key, &answer.Results[i]
		if !r.Existed || r.Version <= p.SinceWriteCount {
			continue
		}
		isPage := keyname.IsPage(key) && keyspace.Kind(r.Type) != keyspace.KindReceipt
		if !isPage || r.Version > p.SinceWriteCount+1 {
			return true
		}
		ownersToCheck[string(keyname.Owner(key))] = true
	}
	for i := range p.Query.Ops {
		if r := &answer.Results[i]; r.Existed && r.Version <= p.SinceWriteCount {
			delete(ownersToCheck, string(p.Query.Ops[i].Key))
		}
	}
	return len(ownersToCheck) > 0
}

// track makes the history note the puts of absent keys, until mayHaveAppeared asks for them.
func (r *Replica) track(p *requests.PartRead) {
	for i := range p.Query.Ops {
		r.History.Track(p.Shard, p.Query.Ops[i].Key)
	}
}

// mayHaveAppeared reports whether any of the keys, which were absent when the shard's write count was
// p.SinceWriteCount, may have been created between then and the read index. A clear, or the late removal of an expired
// value, does not count.
func (s *Source) mayHaveAppeared(p *requests.PartRead) bool {
	history := s.replica.History
	shardHistory, publishedIndex, known := history.Shard(p.Shard)
	// A recovery can lower the write count.
	appeared := !known || publishedIndex < s.attempt.Index || shardHistory.LastVersion < p.SinceWriteCount
	untracked := make(map[string]bool)
	for i := range p.Query.Ops {
		key := p.Query.Ops[i].Key
		// Look at the lock first. It ends only after the history has the writes of its transaction.
		isAboutToBeWritten := s.hasIntentToWrite(p.Shard, key)
		wasPut, isTracked := history.Untrack(p.Shard, key, p.SinceWriteCount)
		appeared = appeared || isAboutToBeWritten || wasPut
		if !isTracked {
			untracked[string(key)] = true
		}
	}
	if appeared || len(untracked) == 0 {
		return appeared
	}
	return s.mayHaveEvent(p, func(e *machine.Event) bool { return e.Kind == machine.EventPut && untracked[string(e.Key)] })
}

// mayHaveEvent reports whether the shard may have had a matching event since its write count was p.SinceWriteCount.
func (s *Source) mayHaveEvent(p *requests.PartRead, matches func(*machine.Event) bool) bool {
	history := s.replica.History
	if shardHistory, _, _ := history.Shard(p.Shard); shardHistory.LastVersion <= p.SinceWriteCount {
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
			if e.Shard == p.Shard && e.Version > p.SinceWriteCount && matches(&e) {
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
