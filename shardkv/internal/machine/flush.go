package machine

import (
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// From level 4 on, a clear of all keys or of database 0 keeps the virtual etcds, which are the key spaces that are
// served through etcd's API. Such a clear comes from commands like FLUSHALL and FLUSHDB, which applications use to
// empty their caches.

// typeEtcd is the type of a virtual etcd, without typeLarge and typeExpiringFields.
const typeEtcd byte = 6

// spansOf returns the spans that a clear deletes.
func (x *effects) spansOf(o *Op) (spans []Span, err error) {
	s := o.Span
	isFlush := len(s.End)+len(s.Prefix) == 0 && (len(s.Start) == 0 || string(s.Start) == "\x00")
	if isFlush && !o.clearsVirtualEtcds && x.machine.state.Level >= protocol.Level4 {
		spans, err = x.spansAroundVirtualEtcds()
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
