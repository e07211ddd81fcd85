package statestore

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/raft"
)

// Install receives a snapshot stream and then replaces the replica's state with
// it. Only one goroutine may use it at a time. It must be ended with Finish or
// Abort. Abort has no effect after a successful Finish.
type Install struct {
	replica *Replica
	mark    raft.SnapshotMark
	raw     rawInstall
	stream  *streamReader
	// fullKey is scratch memory for a key with its prefix.
	fullKey []byte
	// err is the first failure. Chunks are ignored after it.
	err   error
	ended bool
}

// NewInstall starts to receive a snapshot. The argument mark has the snapshot's index, term and membership.
func (r *Replica) NewInstall(mark raft.SnapshotMark) *Install {
	in := &Install{replica: r, mark: mark, raw: r.engine.newInstall(r.prefix, r.end), stream: newStreamReader()}
	in.err = in.raw.add(r.prefix, encodeApplied(appliedRecord{SnapshotMark: mark, installed: true}))
	return in
}

// Add processes the next chunk and does not keep it. After ErrBadStream, the
// stream is damaged and the install can only be aborted.
func (in *Install) Add(chunk []byte) error {
	if in.err == nil {
		in.err = in.stream.add(chunk, in.addRecord)
	}
	return in.failure()
}

// WrittenBytes estimates the disk space that the chunks so far take. It can be far less than their size, because the
// files are compressed.
func (in *Install) WrittenBytes() int64 { return in.raw.writtenBytes() }

func (in *Install) addRecord(key, value []byte) error {
	in.fullKey = append(append(in.fullKey[:0], in.replica.prefix...), key...)
	return in.raw.add(in.fullKey, value)
}

// Finish replaces the replica's state, atomically and durably. It verifies this
// by reading the applied record back. If it returns ErrBadStream (the stream is incomplete), ErrNoRoom, or
// an error for which IsDamage is true, the old state is unchanged, unless the store has stopped. Nothing
// may be committed to the replica during the call.
func (in *Install) Finish() error {
	if in.err == nil {
		in.err = in.stream.checkEnded()
	}
	if in.err == nil {
		in.err = in.raw.finish()
	}
	if in.err == nil {
		in.err = in.verify()
	}
	if in.err != nil {
		return in.failure()
	}
	in.ended = true
	return nil
}

// verify checks that the durable applied record is that of the snapshot.
func (in *Install) verify() error {
	record, ok, err := readApplied(in.replica.prefix, in.replica.engine.newDurableIter)
	if err != nil {
		return fmt.Errorf("read the installed state: %v", err) // Do not wrap: IsDamage would imply that nothing has changed.
	}
	if !ok || record.Index != in.mark.Index || record.Term != in.mark.Term {
		return fmt.Errorf("installed the state at index %d, but the disk has that at index %d", in.mark.Index, record.Index)
	}
	return nil
}

func (in *Install) failure() error {
	if in.err == nil {
		return nil
	}
	return fmt.Errorf("install snapshot in group %d: %w", in.replica.id.Group, in.err)
}

// Abort discards everything received.
func (in *Install) Abort() error {
	if in.ended {
		return nil
	}
	in.ended = true
	return in.raw.abort()
}
