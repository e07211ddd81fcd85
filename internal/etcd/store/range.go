package store

import (
	"bytes"
	"cmp"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// PageBytes is the size of keys and values after which a list in the order of keys ends early, unless it is part of a transaction. Its
// response says that there are more.
var PageBytes = 2 << 20

// Limits that keep a read of an old revision within the work that one operation may do.
const (
	// pageMemoryMax ends a page early that has read much of the history for few keys.
	pageMemoryMax = 32 << 20
	// countBytesMax is the size of later changes above which a count prefers to read the keys.
	countBytesMax = 8 << 20
)

// keyWork is what a key costs besides its bytes, when it is visited or put into a response.
const keyWork = 64

// spend counts work, and reports whether the operation may go on. Pages count only when they are read first, but a transaction can ask
// for the same ones thousands of times. If the limit is reached, the leader refuses the whole operation.
func (e *etcd) spend(bytes int) bool {
	e.space.Work(keyWork + bytes)
	return !e.space.TooMuch() && !e.space.Short()
}

// tell is spend for what goes into the response. It stops an operation whose response would be refused, before that is
// encoded.
func (e *etcd) tell(bytes int) bool {
	if e.room -= bytes; e.room < 0 {
		e.space.Work(1 << 30)
	}
	return e.spend(bytes)
}

// each visits the keys of a range as they were at a revision, until visit returns false.
func (e *etcd) each(s keyRange, revision int64, visit func(*change) bool) {
	e.eachWith(e.asOf, s, revision, visit)
}

// eachWith is each with the function that finds the old state of a key.
func (e *etcd) eachWith(asOf func(change, int64) change, s keyRange, revision int64, visit func(*change) bool) {
	var c change
	from, to := s.in(liveKeys)
	if revision >= e.current() {
		e.index.Each(from, to, func(key, b []byte) bool { c = fromIndex(key[1:], b); return e.spend(len(key)) && visit(&c) })
		return
	}
	more := true
	visitOld := func(last change) {
		if c, more = asOf(last, revision), e.spend(0); more && c.exists() {
			more = visit(&c)
		}
	}
	goneFrom, goneTo := s.in(goneKeys)
	visitGone := func(before []byte) { // no key is in both parts of the index
		e.index.Each(goneFrom, before, func(key, at []byte) bool {
			if p := placeOf(at); p.revision > revision {
				visitOld(change{at: p, key: key[1:]})
			}
			return more && e.spend(0)
		})
		goneFrom = before
	}
	anyGone := e.count(s, goneKeys) > 0
	e.index.Each(from, to, func(key, b []byte) bool {
		if anyGone {
			visitGone(indexed(goneKeys, key[1:]))
		}
		if more {
			visitOld(fromIndex(key[1:], b))
		}
		return more
	})
	if more && anyGone {
		visitGone(goneTo)
	}
}

// asOf goes back from a change of a key to the last one up to a revision.
func (e *etcd) asOf(c change, revision int64) change {
	if c.at.revision > revision {
		c = e.changeAt(e.earliestAfter(c.key, revision, c.at))
	}
	for c.at.revision > revision && e.spend(0) {
		c = e.changeAt(c.before)
	}
	return c
}

// existenceAsOf is asOf for a caller that only asks whether the key existed. That rarely needs the history.
func (e *etcd) existenceAsOf(c change, revision int64) change {
	if c.exists() && c.created <= revision {
		return c
	}
	return e.asOf(c, revision)
}

// count is the number of keys in a range of a part of the index.
func (e *etcd) count(s keyRange, letter byte) int {
	from, to := s.in(letter)
	return max(e.index.Rank(to)-e.index.Rank(from), 0)
}

// countAt is the number of keys that a range had at a revision. It reads the keys or the changes since, whichever is less work.
func (e *etcd) countAt(s keyRange, revision int64) (n int) {
	now, since := e.count(s, liveKeys), historyPosition{revision: revision + 1}.key()
	if revision >= e.current() {
		return now
	}
	later := e.history.Len() - e.history.Rank(since)
	if later > now || later*(e.tables.Bytes()/max(e.history.Len(), 1)) > max(countBytesMax, now*smallBytesMax) {
		e.eachWith(e.existenceAsOf, s, revision, func(*change) bool { n++; return true })
		return n
	}
	e.history.Each(since, historyEnd, func(at, b []byte) bool {
		if c := fromHistory(placeOf(at), b); s.has(c.key) && c.version <= 1 {
			now += 1 - 2*int(c.version) // it was deleted or created
		}
		return e.spend(0)
	})
	return now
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

// checkRevision says why a revision cannot be read. 0 and below mean the current one.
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
	return e.list(q, true), nil
}

// list answers a request that has been checked.
func (e *etcd) list(q *pb.RangeRequest, inPages bool) *pb.RangeResponse {
	s, revision := keyRange{q.Key, q.RangeEnd}, q.Revision
	if revision <= 0 {
		revision = e.current()
	}
	a := &pb.RangeResponse{Header: e.header()}
	if q.CountOnly {
		a.Count = int64(e.countAt(s, revision))
		return a
	}
	sorted := q.SortTarget != pb.RangeRequest_KEY || q.SortOrder == pb.RangeRequest_DESCEND
	var found []change
	size, memoryMax := 0, e.space.Memory()+pageMemoryMax
	e.each(s, revision, func(c *change) bool {
		a.Count++
		switch {
		case !within(c.at.revision, q.MinModRevision, q.MaxModRevision) || !within(c.created, q.MinCreateRevision, q.MaxCreateRevision):
		case sorted:
			found = append(found, *c)
		case q.Limit > 0 && int64(len(a.Kvs)) == q.Limit, inPages && size > PageBytes,
			inPages && size > 0 && revision < e.current() && e.space.Memory() > memoryMax:
			a.More = true
		default:
			kv := e.keyValue(c, !q.KeysOnly)
			a.Kvs, size = append(a.Kvs, kv), size+32+len(kv.Key)+len(kv.Value)
		}
		return !a.More
	})
	if a.More {
		a.Count = int64(e.countAt(s, revision))
	}
	if sorted {
		e.sortInto(a, found, q)
	}
	return a
}

// within reports whether a number is between two others, of which 0 is no limit.
func within(n, low, high int64) bool { return n >= low && (high == 0 || n <= high) }

// sortInto gives a response the first keys in another order than that of their names.
func (e *etcd) sortInto(a *pb.RangeResponse, found []change, q *pb.RangeRequest) {
	if q.SortTarget == pb.RangeRequest_VALUE {
		for i := 0; i < len(found) && e.spend(0); i++ {
			found[i].value, found[i].large = e.valueOf(&found[i]), false
		}
	}
	slices.SortStableFunc(found, func(x, y change) int {
		if q.SortOrder == pb.RangeRequest_DESCEND {
			x, y = y, x
		}
		switch q.SortTarget {
		case pb.RangeRequest_VERSION:
			return cmp.Compare(x.version, y.version)
		case pb.RangeRequest_CREATE:
			return cmp.Compare(x.created, y.created)
		case pb.RangeRequest_MOD:
			return cmp.Compare(x.at.revision, y.at.revision)
		case pb.RangeRequest_VALUE:
			return bytes.Compare(x.value, y.value)
		}
		return bytes.Compare(x.key, y.key)
	})
	if a.More = q.Limit > 0 && int64(len(found)) > q.Limit; a.More {
		found = found[:q.Limit]
	}
	for i := 0; i < len(found) && !e.space.TooMuch(); i++ {
		a.Kvs = append(a.Kvs, e.keyValue(&found[i], !q.KeysOnly))
	}
}
