package statestore

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

var (
	// ErrClosed means that the store is closed.
	ErrClosed = errors.New("state store is closed")
	// ErrNoApplied means that the batch has no applied record.
	ErrNoApplied = errors.New("batch has no applied record")
	// ErrEmptyKey means that the caller has passed an empty key.
	ErrEmptyKey = errors.New("empty key")
	// ErrNoState means that the replica has not applied anything, so there is nothing to
	// snapshot.
	ErrNoState = errors.New("replica has no state")
	// ErrBadStream means that the snapshot stream is incomplete or damaged. If the error
	// also matches raft.ErrNewerVersion, the stream has a newer version.
	ErrBadStream = errors.New("bad snapshot stream")
	// ErrNoRoom means that the disk has no space for the snapshot.
	ErrNoRoom = errors.New("no room on the disk for the snapshot")
)

// DamagedError means that the store is damaged and cannot be opened.
type DamagedError struct {
	Dir string
	Err error
}

func (e *DamagedError) Error() string {
	return fmt.Sprintf("state in %s is damaged and cannot be opened: %v", e.Dir, e.Err)
}

// Unwrap returns the cause.
func (e *DamagedError) Unwrap() error { return e.Err }

// Store holds the data of all state machines of a node. Its methods are safe for
// concurrent use.
type Store struct {
	nodeView
	engine engine
}

// Replica gives access to the state of one replica, whether or not it has any.
// The call is cheap.
func (s *Store) Replica(id raft.ReplicaKey) *Replica {
	prefix := appendPrefix(make([]byte, 0, prefixBytes), id)
	return &Replica{id: id, engine: s.engine, prefix: prefix, end: successor(prefix)}
}

// EachDurable calls visit for every replica with durable state, sorted by id,
// with the applied index that would be left after a crash now. All indexes are
// from the same moment, unless there is damage. With Options.OnDamage, it skips
// the replicas whose applied records are unreadable.
func (s *Store) EachDurable(visit func(raft.ReplicaKey, raft.Index)) error {
	return s.eachIndex(s.engine.newDurableIter, (*Replica).DurableApplied, visit)
}

// EachApplied is like EachDurable for the visible state, durable or not.
func (s *Store) EachApplied(visit func(raft.ReplicaKey, raft.Index)) error {
	return s.eachIndex(s.engine.newIter, (*Replica).Index, visit)
}

// eachIndex scans the applied records. If the scan meets damage, it looks up the remaining ones with the function
// indexOf.
func (s *Store) eachIndex(open func(lo, hi []byte) (rawIter, error), indexOf func(*Replica) (raft.Index, error), visit func(raft.ReplicaKey, raft.Index)) error {
	var lastVisited []byte
	err := scanApplied(open, func(id raft.ReplicaKey, index raft.Index) {
		lastVisited = appendPrefix(lastVisited[:0], id)
		visit(id, index)
	})
	if !IsDamage(err) || !s.engine.damageRecord().SurvivesDamage() {
		return err
	}
	for _, id := range s.engine.damageRecord().owners() {
		r := s.Replica(id)
		if !span.Less(lastVisited, r.prefix) {
			continue
		}
		index, err := indexOf(r)
		if err != nil && !IsDamage(err) {
			return err
		}
		if index != 0 {
			visit(id, index)
		}
	}
	return nil
}

func scanApplied(open func(lo, hi []byte) (rawIter, error), visit func(raft.ReplicaKey, raft.Index)) (err error) {
	iter, err := open(nil, nil)
	if err != nil {
		return fmt.Errorf("list replicas: %w", err)
	}
	defer func() { err = errors.Join(err, iter.Close()) }()
	for ok := iter.First(); ok; {
		if len(iter.Key()) < prefixBytes {
			return fmt.Errorf("list replicas: key %x is too short", iter.Key())
		}
		prefix := append([]byte(nil), iter.Key()[:prefixBytes]...)
		if len(iter.Key()) == prefixBytes {
			applied, err := decodeApplied(iter.Value())
			if err != nil {
				return err
			}
			visit(splitPrefix(prefix), applied.Index)
		}
		next := successor(prefix)
		if next == nil {
			break
		}
		ok = iter.SeekGE(next)
	}
	return iter.Error()
}

// nodeView embeds in Store, and so keeps what only Flotilla's own nodes need out of the API.
type nodeView struct{ ForNode nodeStore }

type nodeStore struct{ engine engine }

func newStore(e engine) *Store { return &Store{nodeView{nodeStore{e}}, e} }

// Level returns the feature level that the store is prepared for.
func (s nodeStore) Level() uint32 { return s.engine.level() }

// Prepare durably allows the store to use the formats of a feature level. A build that does not know that level then
// refuses the store.
func (s nodeStore) Prepare(level uint32) error { return s.engine.prepare(level) }

// Flush makes all previous commits durable.
func (s *Store) Flush() error { return s.engine.flush() }

// AsyncFlush makes all previous commits durable in the background, where the flush may
// pause for up to four seconds. OnFlushed reports its end, and OnFatal a failure.
func (s *Store) AsyncFlush() error { return s.engine.asyncFlush() }

// Close flushes and closes the store. Iterators, views and snapshots must be
// closed first. If the disk has failed, Close returns that error and leaves files
// open until the process ends.
func (s *Store) Close() error { return s.engine.close() }

const prefixBytes = span.PrefixBytes

func appendPrefix(buf []byte, id raft.ReplicaKey) []byte {
	buf = binary.BigEndian.AppendUint64(buf, uint64(id.Group))
	return binary.BigEndian.AppendUint64(buf, uint64(id.Replica))
}

// splitPrefix returns the replica that a key belongs to. It reads only the key's prefix.
func splitPrefix(prefix []byte) raft.ReplicaKey {
	return raft.ReplicaKey{
		Group:   raft.GroupID(binary.BigEndian.Uint64(prefix)),
		Replica: raft.ReplicaID(binary.BigEndian.Uint64(prefix[8:])),
	}
}

// successor returns the first key after all keys with this prefix, or nil if
// there is none.
func successor(prefix []byte) []byte {
	next := append([]byte(nil), prefix...)
	for i := len(next) - 1; i >= 0; i-- {
		next[i]++
		if next[i] != 0 {
			return next[:i+1]
		}
	}
	return nil
}

// spanOf returns the span of all keys of a replica, including its applied record.
func spanOf(id raft.ReplicaKey) span.Span {
	prefix := appendPrefix(nil, id)
	return span.Of(prefix, successor(prefix))
}
