package sim

import (
	"fmt"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// With Options.Views, nodes also compete for a seat. A transaction takes it by writing a new key, if no shard has a key with
// that prefix. No two of them name the same key, so only the compares of ranges keep them apart.

const (
	seatPrefix = "seat/"
	// seatEvery is the longest interval between two attempts.
	seatEvery = 150 * time.Millisecond
)

// seat has the keys that may exist.
type seat struct {
	w     *world
	keys  []*seatKey
	count int
}

type seatKey struct {
	name    []byte
	beganAt time.Duration
	// isTaken is true once the write was acknowledged, and isGivenUp once a delete was sent.
	isTaken, isGivenUp bool
}

// turn lets all nodes make an attempt at once, or frees the seat.
func (s *seat) turn(n *node) {
	if s.w.chance(50) {
		for _, rival := range s.w.nodes {
			if hasViews(rival) {
				s.take(rival)
			}
		}
		return
	}
	for _, k := range s.keys {
		if k.isTaken || s.w.now-k.beganAt > 3*seatEvery {
			s.giveUp(n, k)
		}
	}
}

func (s *seat) take(n *node) {
	s.count++
	k := &seatKey{name: fmt.Append(nil, seatPrefix, s.count), beganAt: s.w.now}
	s.keys = append(s.keys, k)
	q := &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: k.name}}}}}
	for shard := range s.w.profile.shards {
		empty := &flotillav1.Compare_Range{Shard: uint64(shard), Prefix: []byte(seatPrefix)}
		q.Compares = append(q.Compares, &flotillav1.Compare{Target: flotillav1.Compare_COUNT, Range: empty})
	}
	n.request(q, func(r *flotillav1.Response, err error) {
		if err != nil {
			return
		}
		if !r.Compared {
			s.forget(k)
			return
		}
		isHeld := func(k *seatKey) bool { return k.isTaken && !k.isGivenUp }
		if i := slices.IndexFunc(s.keys, isHeld); i >= 0 && !k.isGivenUp {
			s.w.fail("Ranges", "%s and %s both exist, although each was written only if there was no such key", s.keys[i].name, k.name)
		}
		k.isTaken = true
		s.w.counts.Seats++
	})
}

func (s *seat) giveUp(n *node, k *seatKey) {
	k.isGivenUp = true
	q := &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: k.name}}}}}
	n.request(q, func(r *flotillav1.Response, err error) {
		if err == nil && (r.Results[0].Existed || s.w.now-k.beganAt > time.Second) {
			s.forget(k)
		}
	})
}

func (s *seat) forget(k *seatKey) {
	s.keys = slices.DeleteFunc(s.keys, func(other *seatKey) bool { return other == k })
}
