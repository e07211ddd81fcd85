package statestore

import (
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Replica gives access to the state of one replica. Keys are passed and returned
// without the replica's prefix. Its methods are safe for concurrent use, but the
// caller must order the commits of a replica.
type Replica struct {
	id     raft.ReplicaKey
	engine engine
	// prefix is the prefix of all keys of the replica.
	prefix []byte
	// end is the first key after the replica's keys.
	end []byte
}

// ID returns the replica's id.
func (r *Replica) ID() raft.ReplicaKey { return r.id }

// key returns the key with the replica's prefix, in new memory.
func (r *Replica) key(key []byte) []byte {
	fullKey := make([]byte, 0, prefixBytes+len(key))
	return append(append(fullKey, r.prefix...), key...)
}

// bounds adds the replica's prefix to the bounds of a range. A nil bound means
// no bound within the replica. The range never includes the applied record.
func (r *Replica) bounds(lo, hi []byte) (fullLo, fullHi []byte) {
	if len(lo) == 0 {
		lo = []byte{0}
	}
	if hi == nil {
		return r.key(lo), r.end
	}
	return r.key(lo), r.key(hi)
}

// Get returns a copy of the value. ok is false if the key does not exist.
func (r *Replica) Get(key []byte) (value []byte, ok bool, err error) {
	if len(key) == 0 {
		return nil, false, ErrEmptyKey
	}
	return r.engine.get(r.key(key), nil)
}

// NewIter iterates over the current keys in [lo, hi). A nil bound means no bound.
// The iterator must be closed.
func (r *Replica) NewIter(lo, hi []byte) *Iter {
	return newIter(r, lo, hi, r.engine.newIter)
}

// EstimateBytes estimates how much space the keys in [lo, hi) and their values take on the
// disk. A nil bound means no bound. It reads indexes, and the keys of some large values. It
// does not see what is still in memory, and includes what is deleted but not yet compacted.
func (r *Replica) EstimateBytes(lo, hi []byte) (int64, error) {
	return r.engine.estimateBytes(r.bounds(lo, hi))
}

// BufferedBytes returns the size of the commits that are still in the write buffer. It includes values that were
// overwritten since.
func (r *Replica) BufferedBytes() int64 { return int64(r.engine.bufferedBytes(r.prefix)) }

// View returns the current state. Only one goroutine may use it at a time. It
// must be closed soon, because it keeps memory and files in use.
func (r *Replica) View() (*View, error) { return r.openView(r.engine.newView) }

// ScanView is View for background work that reads much data once, such as a copy or a comparison. The store compacts
// files that are read often, and a single pass through a View is enough for that. Reads through a ScanView usually do not
// count. It costs more to open, so it is not meant for requests.
func (r *Replica) ScanView() (*View, error) { return r.openView(r.engine.newScanView) }

func (r *Replica) openView(open func(lo, hi []byte) (rawView, error)) (*View, error) {
	raw, err := open(r.prefix, r.end)
	if err != nil {
		return nil, fmt.Errorf("view of group %d: %w", r.id.Group, err)
	}
	return &View{replica: r, raw: raw}, nil
}

// NewBatch starts a batch.
func (r *Replica) NewBatch() *Batch {
	return &Batch{replica: r, raw: r.engine.newBatch(r)}
}

// Applied returns the current applied record, or zero values if there is none.
func (r *Replica) Applied() (raft.Index, raft.Term, raft.Membership, error) {
	a, _, err := r.applied()
	return a.Index, a.Term, a.Membership, err
}

// Index returns the current applied index. It is 0 if nothing was applied or the
// state was destroyed.
func (r *Replica) Index() (raft.Index, error) {
	value, ok, err := r.engine.get(r.prefix, nil)
	if err != nil || !ok {
		return 0, err
	}
	return appliedIndex(value)
}

// SnapshotMark returns the index, term and membership of the installed snapshot, if nothing has been
// applied since.
func (r *Replica) SnapshotMark() (raft.SnapshotMark, bool, error) {
	a, ok, err := r.applied()
	if err != nil || !ok || !a.installed {
		return raft.SnapshotMark{}, false, err
	}
	return a.SnapshotMark, true, nil
}

func (r *Replica) applied() (record appliedRecord, ok bool, err error) {
	value, ok, err := r.engine.get(r.prefix, nil)
	if err != nil || !ok {
		return appliedRecord{}, false, err
	}
	record, err = decodeApplied(value)
	return record, err == nil, err
}

// DurableApplied returns the applied index that would be left after a crash now,
// or 0 if nothing is durable. For many replicas use Store.EachDurable.
func (r *Replica) DurableApplied() (raft.Index, error) {
	value, ok, err := r.engine.durableApplied(r.prefix)
	if err != nil || !ok {
		return 0, err
	}
	a, err := decodeApplied(value)
	return a.Index, err
}

// readApplied reads an applied record through an iterator.
func readApplied(prefix []byte, open func(lo, hi []byte) (rawIter, error)) (record appliedRecord, ok bool, err error) {
	iter, err := open(prefix, append(append([]byte(nil), prefix...), 0))
	if err != nil {
		return record, false, err
	}
	defer func() { err = errors.Join(err, iter.Close()) }()
	if !iter.First() {
		return record, false, iter.Error()
	}
	record, err = decodeApplied(iter.Value())
	return record, err == nil, err
}

// Destroy durably removes the replica's whole state.
func (r *Replica) Destroy() error {
	if err := r.engine.excise(r.prefix, r.end); err != nil {
		return fmt.Errorf("destroy state of group %d replica %d: %w", r.id.Group, r.id.Replica, err)
	}
	return r.SetUnconfirmed(false)
}

// View is the state of a replica at one moment. Only one goroutine may use it at
// a time.
type View struct {
	replica *Replica
	raw     rawView
	// key is scratch memory for a key with its prefix.
	key []byte
}

// Get returns a copy of the value. ok is false if the key does not exist.
func (v *View) Get(key []byte) (value []byte, ok bool, err error) { return v.GetInto(key, nil) }

// GetInto is like Get, but may reuse the memory of buf for the value.
func (v *View) GetInto(key, buf []byte) (value []byte, ok bool, err error) {
	if len(key) == 0 {
		return nil, false, ErrEmptyKey
	}
	v.key = append(append(v.key[:0], v.replica.prefix...), key...)
	return v.raw.get(v.key, buf)
}

// NewIter iterates over the keys in [lo, hi). A nil bound means no bound. The
// iterator must be closed before the view.
func (v *View) NewIter(lo, hi []byte) *Iter { return newIter(v.replica, lo, hi, v.raw.newIter) }

// Applied returns the applied record of this state.
func (v *View) Applied() (raft.Index, raft.Term, raft.Membership, error) {
	value, ok, err := v.raw.get(v.replica.prefix, nil)
	if err != nil || !ok {
		return 0, 0, raft.Membership{}, err
	}
	a, err := decodeApplied(value)
	return a.Index, a.Term, a.Membership, err
}

// Index returns the applied index of this state.
func (v *View) Index() (raft.Index, error) {
	value, ok, err := v.raw.get(v.replica.prefix, nil)
	if err != nil || !ok {
		return 0, err
	}
	return appliedIndex(value)
}

// Close releases the view.
func (v *View) Close() error { return v.raw.close() }
