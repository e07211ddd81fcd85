package client

import (
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file adapts a watch for a Mirror, an in-memory copy of the keys with a prefix. Such a watch queues its events (in
// items) only for complete transactions, adds confirmations that say how up to date the shards are, and reports all shards
// that begin without keys in one item.

// confirmPeriod is the shortest time between two confirmations of a stream.
const confirmPeriod = 100 * time.Millisecond

// confirmation states that some shards are up to date as of a time. The items queued before it contain all writes to
// those shards that were acknowledged by then.
type confirmation struct {
	shards *shardSet
	time   time.Time
}

// shardSet lists the shards that a stream follows. Successive confirmations point to the same set until a shard joins
// or leaves the stream. So the cost of a confirmation does not depend on the number of shards.
type shardSet struct {
	ids []int
	// confirmedAt is the time in the latest confirmation that the mirror has processed, or zero. Mirror.mu guards it.
	confirmedAt time.Time
}

// loadsEmptyShard reports whether the first two parts of a node's message are the begin and the end of an empty snapshot,
// for a mirror's shard. Each part is about one shard.
func (s *watchStream) loadsEmptyShard(parts []*flotillav1.WatchPart) bool {
	if !s.watcher.spec.forMirror || len(parts) < 2 {
		return false
	}
	begin, end := parts[0], parts[1]
	isPair := begin.GetKind() == flotillav1.WatchPart_BEGIN && end.GetKind() == flotillav1.WatchPart_STATE_END
	if !isPair || begin.Shard != end.Shard || begin.Version != end.Version || len(end.Events) > 0 {
		return false
	}
	sh := s.shards[shardmap.ShardID(begin.Shard)]
	return sh != nil && !sh.hasBegun && sh.start == flotillav1.WatchFrom_STATE
}

// loadEmptyShards queues one item for all such shards at the beginning of parts, and returns the other parts. Most
// shards have no key with a given prefix, and three items for each would be most of the cost of a small mirror.
func (s *watchStream) loadEmptyShards(target Target, parts []*flotillav1.WatchPart) (rest []*flotillav1.WatchPart, err error) {
	var ids []shardmap.ShardID
	for now := time.Now(); s.loadsEmptyShard(parts); parts = parts[2:] {
		sh := s.shards[shardmap.ShardID(parts[0].Shard)]
		s.noteBegun(target, sh, now)
		sh.version = parts[0].Version
		sh.held = nil
		ids = append(ids, sh.id)
	}
	s.confirmedShards = nil
	if err := s.queue(watchItem{emptyShards: ids}); err != nil {
		return nil, err
	}
	for _, id := range ids {
		sh := s.shards[id]
		sh.start = flotillav1.WatchFrom_AFTER
		sh.tries = 0
	}
	return parts, nil
}

// holdEvents keeps events back until a message says that their transactions are complete.
func (s *watchStream) holdEvents(sh *watchShard, events []Event) {
	sh.held = append(sh.held, events...)
	if len(sh.held) > 0 {
		s.heldShards = append(s.heldShards, sh.id)
	}
}

// releaseEvents queues the held events. It is called after a message that leaves no transaction unfinished. With that
// message, the stream is up to date as of the given time.
func (s *watchStream) releaseEvents(upToDateAt time.Time) error {
	for _, id := range s.heldShards {
		// Skip a shard that has left the stream, because its held events may end in the middle of a transaction.
		if sh := s.shards[id]; sh != nil && len(sh.held) > 0 {
			if err := s.push(sh, sh.held, false /* isLoading */); err != nil {
				return err
			}
			sh.held = nil
		}
	}
	s.heldShards = s.heldShards[:0]
	if upToDateAt.Sub(s.confirmedAt) < confirmPeriod {
		return nil
	}
	s.confirmedAt = upToDateAt
	if s.confirmedShards == nil {
		s.confirmedShards = new(shardSet)
		for _, sh := range s.shards {
			if sh.hasBegun && sh.start == flotillav1.WatchFrom_AFTER {
				s.confirmedShards.ids = append(s.confirmedShards.ids, int(sh.id))
			}
		}
	}
	return s.queue(watchItem{confirmation: &confirmation{shards: s.confirmedShards, time: upToDateAt}})
}
