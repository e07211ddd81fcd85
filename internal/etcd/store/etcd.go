package store

import (
	"encoding/binary"
	"math/rand/v2"
	"time"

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

	now        int64 // unix ms
	leadsSince int64 // see commands.Env
	random     *rand.Rand
	changes    uint32 // that the operation has made; they have the next revision
	room       int    // bytes of keys and values that its response may still take

	// level is the cluster's feature level.
	level uint32
}

// head is what a virtual etcd stores beside its maps.
type head struct {
	revision  int64
	compacted int64           // earlier revisions cannot be read
	swept     historyPosition // the changes from here on are all there; those of later revisions with the ones before them
	sweepTo   int64           // the revision at which the sweep ends that is under way
	sweepAt   int64           // when it goes on, in unix ms; 0: there is none
	leaseEnds int64           // when the first lease ends; 0: there is none
	loading   int64           // 1 until an import is complete
	Settings
	// importedAt is when the import of the etcd was completed, in unix ms. It is stored last, and only if it is not 0.
	importedAt int64
}

// numbers are the fields in the order in which they are stored. Later releases may add some at the end.
func (h *head) numbers(number *int64) [13]*int64 {
	return [...]*int64{&h.revision, &h.compacted, &h.swept.revision, number, &h.sweepTo, &h.sweepAt, &h.leaseEnds, &h.loading,
		&h.MaxBytes, &h.MaxRequestBytes, &h.MaxWatches, &h.MaxRate, (*int64)(&h.ProgressInterval)}
}

// open reads the key. If that does not exist, the etcd is empty.
func (e *etcd) open() {
	e.tables = e.key.Tables()
	e.index, e.history = e.tables.Maps()
	var number int64
	r := reader(e.tables.Head())
	for _, n := range e.numbers(&number) {
		*n = r.int()
	}
	e.swept.number = uint32(number)
	e.importedAt = r.int()
}

// save ends an operation that has changed something.
func (e *etcd) save() {
	e.revision, e.changes = e.current(), 0
	number := int64(e.swept.number)
	b := make([]byte, 0, 64)
	for _, n := range e.numbers(&number) {
		b = binary.AppendVarint(b, *n)
	}
	if e.importedAt != 0 {
		b = binary.AppendVarint(b, e.importedAt)
	}
	due := e.leaseEnds
	if due == 0 || e.sweepAt != 0 && e.sweepAt < due {
		due = e.sweepAt
	}
	if e.loading != 0 { // a sweep would do nothing, and so be asked for again and again
		due = 0
	}
	e.tables.SetHead(b, due)
}

// current is the revision with what the operation has changed so far.
func (e *etcd) current() int64 {
	if e.changes > 0 {
		return e.revision + 1
	}
	return e.revision
}

func (e *etcd) header() *pb.ResponseHeader { return Header(e.tables.ID(), e.current()) }

// Header is the header of a response. A virtual etcd is a cluster with one member, whose term never changes.
func Header(id uint64, revision int64) *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: id, MemberId: id, Revision: revision, RaftTerm: 1}
}

// Settings are the limits of a virtual etcd. In a request, 0 leaves one as it is.
type Settings struct {
	MaxBytes         int64         `json:"max_bytes"`         // of keys, values and history
	MaxRequestBytes  int64         `json:"max_request_bytes"` // of a write
	MaxWatches       int64         `json:"max_watches"`       // at each node
	MaxRate          int64         `json:"max_rate"`          // calls a second at each node
	ProgressInterval time.Duration `json:"progress_interval_ns"`
}

// Defaults are the settings of a new virtual etcd.
var Defaults = Settings{MaxBytes: 2 << 30, MaxRequestBytes: 3 << 19, MaxWatches: 10_000, MaxRate: 100_000, ProgressInterval: 5 * time.Second}

// Limits of Settings.
const (
	RequestBytesMax     = 4 << 20
	ProgressIntervalMin = 100 * time.Millisecond
)

// reader reads varints. Beyond the end they are 0.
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
