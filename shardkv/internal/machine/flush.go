package machine

import (
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// From level 4 on, a clear of all keys or of database 0 keeps the virtual etcds. Such a clear comes from commands like
// FLUSHALL and FLUSHDB, which applications use to empty their caches.

// typeEtcd is the type of a virtual etcd, without typeLarge and typeTimed.
const typeEtcd byte = 6

// spansOf returns the spans that a clear deletes.
func (x *effects) spansOf(o *Op) (spans []Span, err error) {
	s := o.Span
	flush := len(s.End)+len(s.Prefix) == 0 && (len(s.Start) == 0 || string(s.Start) == "\x00")
	if flush && !o.withEtcds && x.machine.state.Level >= protocol.Level4 {
		spans, err = x.aroundEtcds()
	}
	switch {
	case err != nil:
		return nil, err
	case len(spans) == 0:
		s, err = x.widened(s)
		return []Span{s}, err
	case s.whole():
		spans = append(spans, Span{Prefix: keyname.OtherDatabases()})
	}
	return spans, nil
}

// aroundEtcds returns spans that cover database 0 except for its virtual etcds. It returns nil if the shard has none.
func (x *effects) aroundEtcds() (spans []Span, err error) {
	from := []byte{0}
	// others is true if there may be ordinary keys between from and the iterator.
	others := true
	prefix := x.stored([]byte(keyname.Etcds))
	it := x.iter(prefix, successor(prefix))
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var r Record
		r, err = decodeRecord(it.Value())
		if r.Type&^(typeLarge|typeTimed) != typeEtcd {
			others = true
			continue
		}
		name := slices.Clone(it.Key()[spaceBytes:])
		if others {
			spans = append(spans, Span{Start: from, End: name})
		}
		from = slices.Concat(name, []byte{0})
		others = false
	}
	if len(spans) > 0 {
		spans = append(spans, Span{Start: from})
	}
	return spans, errors.Join(err, it.Close())
}
