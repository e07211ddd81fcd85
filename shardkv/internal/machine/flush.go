package machine

import (
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// From level 4 on, a clear of all keys or of database 0 keeps the virtual etcds, which are the key spaces that are
// served through etcd's API. Such a clear comes from commands like FLUSHALL and FLUSHDB, which applications use to
// empty their caches. From level 6 on it also keeps the records of owners, whose keys may be in other shards or
// databases, and would otherwise never be removed.

// typeEtcd is the type of a virtual etcd, without typeLarge and typeExpiringFields.
const typeEtcd byte = 6

// typeOwnership is the type of an owner's records, without the same flags; see package ownership.
const typeOwnership byte = 7

// spansOf returns the spans that a clear deletes.
func (x *effects) spansOf(o *Op) (spans []Span, err error) {
	s := o.Span
	isFlush := len(s.End)+len(s.Prefix) == 0 && (len(s.Start) == 0 || string(s.Start) == "\x00")
	if isFlush && !o.clearsVirtualEtcds && x.machine.state.Level >= protocol.Level4 {
		spans, err = x.spansOfFlush()
	}
	switch {
	case err != nil:
		return nil, err
	case len(spans) == 0:
		s, err = x.widenSpan(s)
		return []Span{s}, err
	case s.unbounded():
		spans = append(spans, Span{Prefix: keyname.OtherDatabasesPrefix()})
	}
	return spans, nil
}

// spansOfFlush returns spans that cover database 0 except for what a flush keeps. It returns nil if the shard has
// nothing to keep.
func (x *effects) spansOfFlush() ([]Span, error) {
	spans, err := x.spansAroundVirtualEtcds()
	if err != nil || len(spans) > 0 || x.machine.state.Level < protocol.Level6 {
		return spans, err
	}
	prefix := x.storeKeyOf(keyname.OwnershipPrefix())
	it := x.iter(prefix, successor(prefix))
	if it.First() {
		// A span with a bound excludes the reserved names.
		spans = []Span{{Start: []byte{0}}}
	}
	return spans, it.Close()
}

// spansAroundVirtualEtcds returns spans that cover database 0 except for its virtual etcds. It returns nil if the shard
// has none.
func (x *effects) spansAroundVirtualEtcds() (spans []Span, err error) {
	spanStart := []byte{0}
	// mayHaveOrdinaryKeys is true if there may be ordinary keys between spanStart and the iterator.
	mayHaveOrdinaryKeys := true
	prefix := x.storeKeyOf([]byte(keyname.EtcdPrefix))
	it := x.iter(prefix, successor(prefix))
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var r Record
		r, err = decodeRecord(it.Value())
		if r.Type&^(typeLarge|typeExpiringFields) != typeEtcd {
			mayHaveOrdinaryKeys = true
			continue
		}
		name := slices.Clone(it.Key()[spaceBytes:])
		if mayHaveOrdinaryKeys {
			spans = append(spans, Span{Start: spanStart, End: name})
		}
		spanStart = slices.Concat(name, []byte{0})
		mayHaveOrdinaryKeys = false
	}
	if len(spans) > 0 {
		spans = append(spans, Span{Start: spanStart})
	}
	return spans, errors.Join(err, it.Close())
}
