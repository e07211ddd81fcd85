package store

import (
	"bytes"
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// PageBytes limits the keys and values in one response to a range request. A response that is cut short has More set.
// The limit applies only to ranges in ascending key order, outside transactions.
var PageBytes = 2 << 20

// Limits that keep a read of an old revision within the work that one operation may do.
const (
	// pageMemoryMax limits the memory used to read one page of a response. A few keys can require much history to be
	// loaded.
	pageMemoryMax = 32 << 20
	// countBytesMax limits the history that countAt scans. If the changes after the requested revision are estimated to
	// be larger, countAt scans the keys instead.
	countBytesMax = 8 << 20
)

// keyWork is the fixed cost of visiting a key or adding it to a response.
const keyWork = 64

// spend adds keyWork and bytes to the operation's work, and reports whether the operation may continue. If the work
// exceeds its limit, the leader refuses the whole operation. Package keyspace counts a stored page as work only when it
// is first loaded. That is not enough, because a transaction can visit the same pages thousands of times.
func (e *etcd) spend(bytes int) bool {
	e.space.Work(keyWork + bytes)
	return !e.space.TooMuch() && !e.space.Short()
}

// spendOnResponse is like spend, and also counts the bytes towards the response. It stops an operation with an
// oversized response before that response is encoded.
func (e *etcd) spendOnResponse(bytes int) bool {
	e.responseBytesLeft -= bytes
	if e.responseBytesLeft < 0 {
		e.space.Work(1 << 30)
	}
	return e.spend(bytes)
}

// each visits the keys of a range as they were at a revision, until the function visit returns false.
func (e *etcd) each(s keyRange, revision int64, visit func(*change) bool) {
	e.eachWith(e.asOf, s, revision, visit)
}

// eachWith is like each, but uses the function asOf to find the old state of a key.
func (e *etcd) eachWith(asOf func(change, int64) change, s keyRange, revision int64, visit func(*change) bool) {
	var c change
	from, to := s.indexBounds(liveKeys)
	if revision >= e.currentRevision() {
		e.index.Each(from, to, func(key, b []byte) bool {
			c = fromIndex(key[1:], b)
			return e.spend(len(key)) && visit(&c)
		})
		return
	}
	hasMore := true
	visitOld := func(lastChange change) {
		c = asOf(lastChange, revision)
		hasMore = e.spend(0)
		if hasMore && c.exists() {
			hasMore = visit(&c)
		}
	}
	deletedFrom, deletedTo := s.indexBounds(deletedKeys)
	// Merge the deleted keys with the live ones, in key order. No key is in both sets.
	visitDeleted := func(end []byte) {
		e.index.Each(deletedFrom, end, func(key, deletion []byte) bool {
			if p := positionOf(deletion); p.revision > revision {
				visitOld(change{position: p, key: key[1:]})
			}
			return hasMore && e.spend(0)
		})
		deletedFrom = end
	}
	hasDeleted := e.count(s, deletedKeys) > 0
	e.index.Each(from, to, func(key, b []byte) bool {
		if hasDeleted {
			visitDeleted(indexKey(deletedKeys, key[1:]))
		}
		if hasMore {
			visitOld(fromIndex(key[1:], b))
		}
		return hasMore
	})
	if hasMore && hasDeleted {
		visitDeleted(deletedTo)
	}
}

// asOf returns the state of a key at a revision. It searches backwards from the change c.
func (e *etcd) asOf(c change, revision int64) change {
	if c.position.revision > revision {
		c = e.changeAt(e.earliestAfter(c.key, revision, c.position))
	}
	for c.position.revision > revision && e.spend(0) {
		c = e.changeAt(c.previous)
	}
	return c
}

// existenceAsOf is like asOf, but the result is valid only for the method exists. It does not read the history if the
// key still exists and was created at or before the revision.
func (e *etcd) existenceAsOf(c change, revision int64) change {
	if c.exists() && c.createRevision <= revision {
		return c
	}
	return e.asOf(c, revision)
}

// count returns the number of live or deleted keys in the range s. letter is liveKeys or deletedKeys.
func (e *etcd) count(s keyRange, letter byte) int {
	from, to := s.indexBounds(letter)
	return max(e.index.Rank(to)-e.index.Rank(from), 0)
}

// countAt returns the number of keys that a range had at a revision. It scans either the keys or the changes since
// then, whichever is cheaper.
func (e *etcd) countAt(s keyRange, revision int64) (n int) {
	keyCount := e.count(s, liveKeys)
	firstLaterPosition := historyPosition{revision: revision + 1}.key()
	if revision >= e.currentRevision() {
		return keyCount
	}
	laterChanges := e.history.Len() - e.history.Rank(firstLaterPosition)
	if laterChanges > keyCount || laterChanges*(e.tables.Bytes()/max(e.history.Len(), 1)) > max(countBytesMax, keyCount*smallBytesMax) {
		e.eachWith(e.existenceAsOf, s, revision, func(*change) bool { n++; return true })
		return n
	}
	e.history.Each(firstLaterPosition, historyEnd, func(positionKey, b []byte) bool {
		if c := fromHistory(positionOf(positionKey), b); s.contains(c.key) && c.version <= 1 {
			// Undo the change: add one for a deletion (version 0), and subtract one for a creation (version 1).
			keyCount += 1 - 2*int(c.version)
		}
		return e.spend(0)
	})
	return keyCount
}

func checkRange(q *pb.RangeRequest) error {
	switch {
	case len(q.Key) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case pb.RangeRequest_SortOrder_name[int32(q.SortOrder)] == "", pb.RangeRequest_SortTarget_name[int32(q.SortTarget)] == "":
		return rpctypes.ErrGRPCInvalidSortOption
	}
	return nil
}

// checkRevision returns an error if a revision cannot be read. 0 or less means the current revision.
func (e *etcd) checkRevision(revision int64) error {
	switch {
	case revision > e.revision:
		return rpctypes.ErrGRPCFutureRev
	case revision > 0 && revision < e.compacted:
		return rpctypes.ErrGRPCCompacted
	}
	return nil
}

func (e *etcd) runRange(q *pb.RangeRequest) (*pb.RangeResponse, error) {
	if err := cmp.Or(checkRange(q), e.checkRevision(q.Revision)); err != nil {
		return nil, err
	}
	return e.list(q, true /* inPages */), nil
}

// list executes a validated range request. If inPages is true, it may return only the first page.
func (e *etcd) list(q *pb.RangeRequest, inPages bool) *pb.RangeResponse {
	s := keyRange{q.Key, q.RangeEnd}
	revision := q.Revision
	if revision <= 0 {
		revision = e.currentRevision()
	}
	a := &pb.RangeResponse{Header: e.header()}
	if q.CountOnly {
		a.Count = int64(e.countAt(s, revision))
		return a
	}
	needsSort := q.SortTarget != pb.RangeRequest_KEY || q.SortOrder == pb.RangeRequest_DESCEND
	var unsorted []change
	size := 0
	memoryMax := e.space.Memory() + pageMemoryMax
	e.each(s, revision, func(c *change) bool {
		a.Count++
		switch {
		case !isWithin(c.position.revision, q.MinModRevision, q.MaxModRevision) || !isWithin(c.createRevision, q.MinCreateRevision, q.MaxCreateRevision):
		case needsSort:
			unsorted = append(unsorted, *c)
		case q.Limit > 0 && int64(len(a.Kvs)) == q.Limit, inPages && size > PageBytes,
			inPages && size > 0 && revision < e.currentRevision() && e.space.Memory() > memoryMax:
			a.More = true
		default:
			kv := e.keyValue(c, !q.KeysOnly)
			a.Kvs = append(a.Kvs, kv)
			size += 32 + len(kv.Key) + len(kv.Value)
		}
		return !a.More
	})
	if a.More {
		a.Count = int64(e.countAt(s, revision))
	}
	if needsSort {
		e.sortInto(a, unsorted, q)
	}
	return a
}

// isWithin reports whether low <= n <= high. A bound of 0 means no limit.
func isWithin(n, low, high int64) bool { return n >= low && (high == 0 || n <= high) }

// sortInto sorts the changes in the requested order, applies the limit, and adds the keys to the response.
func (e *etcd) sortInto(a *pb.RangeResponse, changes []change, q *pb.RangeRequest) {
	if q.SortTarget == pb.RangeRequest_VALUE {
		for i := 0; i < len(changes) && e.spend(0); i++ {
			changes[i].value = e.valueOf(&changes[i])
			changes[i].valueOmitted = false
		}
	}
	slices.SortStableFunc(changes, func(x, y change) int {
		if q.SortOrder == pb.RangeRequest_DESCEND {
			x, y = y, x
		}
		switch q.SortTarget {
		case pb.RangeRequest_VERSION:
			return cmp.Compare(x.version, y.version)
		case pb.RangeRequest_CREATE:
			return cmp.Compare(x.createRevision, y.createRevision)
		case pb.RangeRequest_MOD:
			return cmp.Compare(x.position.revision, y.position.revision)
		case pb.RangeRequest_VALUE:
			return bytes.Compare(x.value, y.value)
		}
		return bytes.Compare(x.key, y.key)
	})
	a.More = q.Limit > 0 && int64(len(changes)) > q.Limit
	if a.More {
		changes = changes[:q.Limit]
	}
	for i := 0; i < len(changes) && !e.space.TooMuch(); i++ {
		a.Kvs = append(a.Kvs, e.keyValue(&changes[i], !q.KeysOnly))
	}
}
