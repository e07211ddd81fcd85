package store

import (
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Nothing is the request or response of an operation that needs none.
type Nothing struct{}

// Info describes a virtual etcd.
type Info struct {
	// ID distinguishes this etcd from earlier and later ones with the same name.
	ID        uint64 `json:"id,string"`
	Revision  int64  `json:"revision"`
	Compacted int64  `json:"compacted"`
	Keys      int64  `json:"keys"`
	Leases    int64  `json:"leases"`
	Bytes     int64  `json:"bytes"`
	// Loading is true while an import is in progress.
	Loading bool `json:"loading"`
	// Rewound is true for a day after an import. Clients of the original etcd may have seen revisions that the
	// imported snapshot lacks.
	Rewound bool `json:"rewound,omitempty"`
	// Damaged is set by a caller that got no description, because a part of the etcd is lost.
	Damaged bool `json:"-"`
	Settings
}

// Creation asks for a new virtual etcd.
type Creation struct {
	Settings
	// Loading starts an import. Until Load has stored the last Part, only management operations are allowed.
	Loading bool
}

// Part is one batch of an import. Leases must be sent before their keys.
type Part struct {
	// ID is the ID that Create returned.
	ID uint64
	// Leases maps lease IDs to their time to live.
	Leases map[int64]int64
	Keys   []*mvccpb.KeyValue
	// Revision is set only in the last part. It becomes the current revision, and earlier ones count as compacted.
	Revision int64
}

func (e *etcd) runDescribe(*Nothing) (*Info, error) {
	allKeys := keyRange{end: []byte{0}}
	return &Info{ID: e.tables.ID(), Revision: e.revision, Compacted: e.compacted, Keys: int64(e.count(allKeys, liveKeys)),
		Leases: int64(e.count(allKeys, leases)), Bytes: int64(e.tables.Bytes()), Loading: e.loading != 0,
		Rewound: e.importedAt != 0 && e.now < e.importedAt+rewoundMs, Settings: e.Settings}, nil
}

// rewoundMs is how long after an import watchers of the original etcd are expected to come back.
const rewoundMs = 24 * 60 * 60 * 1000

// futureRevisionsMax is how far ahead of a restored etcd's revision a watch may start. Normally a restore raises the
// revision above all that clients have seen. But an earlier restore may have raised it even further, for example
// because its clock was ahead. The clients from before the latest restore are then far ahead of the etcd.
const futureRevisionsMax = 1_000_000

// IsLostHistory reports whether seenRevision, the last revision that a watcher has received, probably dates from before
// an import or a restore. currentRevision is the etcd's revision. A restored etcd is recognized by its high compacted
// revision.
func (i *Info) IsLostHistory(seenRevision, currentRevision int64) bool {
	isAheadOfRestore := i.Compacted >= RestoreIncrement && seenRevision-currentRevision > futureRevisionsMax
	return seenRevision > currentRevision && (i.Rewound || isAheadOfRestore)
}

func (e *etcd) runCreate(q *Creation) (*Info, error) {
	e.revision = 1
	e.Settings = Defaults
	if q.Loading {
		e.loading = 1
	}
	return e.runConfigure(&q.Settings)
}

func (e *etcd) runDrop(*Nothing) (*Nothing, error) {
	e.key.Delete()
	return new(Nothing), nil
}

// Deletion says under which conditions DropIf deletes a virtual etcd.
type Deletion struct {
	// ID is the ID that the etcd must have.
	ID uint64
	// AcceptLoss allows the deletion even if Info.HasData is true.
	AcceptLoss bool
}

// HasData reports whether deleting the etcd would lose keys. The keys of an incomplete import do not count,
// because they are still in the imported file.
func (i *Info) HasData() bool { return i.Keys > 0 && !i.Loading }

func (e *etcd) runDropIf(q *Deletion) (*Nothing, error) {
	info, _ := e.runDescribe(nil)
	wouldLoseData := info.HasData() && !q.AcceptLoss
	if info.ID != q.ID || wouldLoseData {
		return nil, status.Errorf(codes.Aborted, "the virtual etcd %s has just changed, and was not deleted", e.name)
	}
	return e.runDrop(nil)
}

func (e *etcd) runLoad(q *Part) (*Info, error) {
	if err := e.checkPart(q); err != nil {
		return nil, err
	}
	for _, id := range slices.Sorted(maps.Keys(q.Leases)) {
		l := e.lease(id)
		l.ttl = min(max(q.Leases[id], ttlMin), ttlMax)
		e.renew(l)
	}
	for _, kv := range q.Keys {
		old := e.currentState(kv.Key)
		c := change{position: historyPosition{kv.ModRevision, uint32(e.history.Len())}, createRevision: kv.CreateRevision, version: kv.Version, key: kv.Key, value: kv.Value}
		if e.lease(kv.Lease).ttl != 0 {
			c.lease = kv.Lease
		}
		e.write(&old, &c)
		e.revision = max(e.revision, kv.ModRevision)
	}
	if q.Revision != 0 {
		e.finishLoad(max(e.revision, q.Revision))
	}
	return e.runDescribe(nil)
}

func (e *etcd) checkPart(q *Part) error {
	if e.loading == 0 || q.ID != e.tables.ID() {
		return status.Errorf(codes.FailedPrecondition, "the virtual etcd %s is not the one that this import has made", e.name)
	}
	size := 0
	for _, kv := range q.Keys {
		if len(kv.GetKey()) == 0 || kv.Version < 1 || kv.CreateRevision < 1 || kv.ModRevision < kv.CreateRevision {
			return status.Errorf(codes.InvalidArgument, "the key %.100q has impossible revisions", kv.GetKey())
		}
		size += len(kv.Key) + len(kv.Value)
	}
	return e.checkQuota(size)
}

// finishLoad opens an imported etcd to clients. It renews all leases, because their holders could not do so until now.
func (e *etcd) finishLoad(revision int64) {
	e.revision = revision
	e.compacted = revision
	e.swept = historyPosition{revision: revision}
	e.loading = 0
	e.importedAt = e.now
	response, _ := e.runLeases(nil)
	for _, l := range response.Leases {
		e.renew(e.lease(l.ID))
	}
}
