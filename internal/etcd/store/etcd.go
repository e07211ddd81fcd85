package store

import (
	"encoding/binary"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
)

// etcd is a virtual etcd while one operation runs on it.
type etcd struct {
	head
	name           string
	space          *keyspace.Space
	key            *keyspace.Key
	tables         *keyspace.Tables
	index, history keyspace.Table

	// now is the current time, in Unix milliseconds.
	now int64
	// leaderSinceMs is when the current leader ran its first write, in Unix milliseconds.
	leaderSinceMs int64
	random        *rand.Rand
	// changeCount counts the changes that the operation has made. They all belong to the next revision.
	changeCount uint32
	// responseBytesLeft is how many more bytes of keys and values the response may contain.
	responseBytesLeft int
}

// head is the metadata of a virtual etcd.
type head struct {
	revision int64
	// compacted is the oldest revision that can be read.
	compacted int64
	// swept is how far sweeps have advanced. All changes from this position on are still in the history. For each
	// change of a revision above swept.revision, the previous change of the same key is still in the history too.
	swept historyPosition
	// sweepTo is the revision at which the current sweep ends.
	sweepTo int64
	// sweepAt is when the current sweep continues, in Unix milliseconds, or 0 if no sweep is in progress.
	sweepAt int64
	// nextLeaseExpiry is when the next lease expires, or 0 if there are no leases.
	nextLeaseExpiry int64
	// loading is 1 while an import is in progress.
	loading int64
	Settings
	// importedAt is when the import of the etcd was completed, in unix ms, or 0.
	importedAt int64
	retention
}

// numbers returns the fields in their stored order. sweptNumber stands in for swept.number, which is not an int64.
func (h *head) numbers(sweptNumber *int64) [13]*int64 {
	return [...]*int64{&h.revision, &h.compacted, &h.swept.revision, sweptNumber, &h.sweepTo, &h.sweepAt, &h.nextLeaseExpiry, &h.loading,
		&h.MaxBytes, &h.MaxRequestBytes, &h.MaxWatches, &h.MaxRate, (*int64)(&h.ProgressInterval)}
}

// laterNumbers returns the fields that are stored after those of numbers. Zeros at the end are not stored.
func (h *head) laterNumbers() []*int64 {
	return []*int64{&h.importedAt, &h.MaxTxnOps, &h.KeepRevisions, &h.compactTo, &h.compactAt, &h.heldUntil}
}

// open loads the head and the maps. If the key does not exist, the etcd is empty.
func (e *etcd) open() {
	e.tables = e.key.Tables()
	e.index, e.history = e.tables.Maps()
	var number int64
	r := reader(e.tables.Head())
	for _, n := range e.numbers(&number) {
		*n = r.int()
	}
	e.swept.number = uint32(number)
	for _, n := range e.laterNumbers() {
		*n = r.int()
	}
}

// completeRevision makes the changes so far a revision.
func (e *etcd) completeRevision() {
	e.revision = e.currentRevision()
	e.changeCount = 0
}

// save completes the pending revision, stores the head, and schedules the next sweep.
func (e *etcd) save() {
	e.completeRevision()
	number := int64(e.swept.number)
	b := make([]byte, 0, 64)
	for _, n := range e.numbers(&number) {
		b = binary.AppendVarint(b, *n)
	}
	laterNumbers := e.laterNumbers()
	for len(laterNumbers) > 0 && *laterNumbers[len(laterNumbers)-1] == 0 {
		laterNumbers = laterNumbers[:len(laterNumbers)-1]
	}
	for _, n := range laterNumbers {
		b = binary.AppendVarint(b, *n)
	}
	e.tables.SetHead(b, e.nextSweepAt())
}

// nextSweepAt returns when a sweep has something to do, or 0 for never.
func (h *head) nextSweepAt() int64 {
	if h.loading != 0 {
		// During an import a sweep does nothing, so a sweep that is due would be requested over and over.
		return 0
	}
	dueAt := earlier(h.nextLeaseExpiry, h.sweepAt)
	if h.compactTo != 0 {
		dueAt = earlier(dueAt, h.compactAt)
	}
	return dueAt
}

// earlier returns the earlier of two times. 0 means never.
func earlier(a, b int64) int64 {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// currentRevision returns the revision, including the changes that the operation has made so far.
func (e *etcd) currentRevision() int64 {
	if e.changeCount > 0 {
		return e.revision + 1
	}
	return e.revision
}

func (e *etcd) header() *pb.ResponseHeader { return Header(e.tables.ID(), e.currentRevision()) }

// Header is the header of a response. A virtual etcd is a cluster with one member, whose term never changes.
func Header(id uint64, revision int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: id, MemberId: id, Revision: revision, RaftTerm: 1}
}

// reader decodes varints. It returns 0 once the input is exhausted.
type reader []byte

func (r *reader) int() int64 {
	n, size := binary.Varint(*r)
	if size <= 0 {
		*r = nil
		return 0
	}
	*r = (*r)[size:]
	return n
}

func (r *reader) bytes(n int64) []byte {
	n = min(max(n, 0), int64(len(*r)))
	b := (*r)[:n:n]
	*r = (*r)[n:]
	return b
}
