package machine

import (
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// From level 4 on, a clear of all keys or of database 0 keeps the virtual etcds, which are the key spaces that are
// served through etcd's API. Such a clear comes from commands like FLUSHALL and FLUSHDB, which applications use to
// empty their caches. From level 6 on it also keeps the records of owners, whose keys may be in other shards or
// databases, and would otherwise never be removed.

// typeOwnership is the type of an owner's records, without typeLarge and typeExpiringFields; see package ownership.
const typeOwnership byte = 7

// spansOf returns the spans that a clear deletes.
func (x *effects) spansOf(o *Op) (spans []Span, err error) {
	s := o.Span
	isFlush := len(s.End)+len(s.Prefix) == 0 && (len(s.Start) == 0 || string(s.Start) == "\x00")
	switch level := x.machine.state.Level; {
	case o.ReplacesEtcd:
	case isFlush && level >= protocol.Level4:
		spans, err = x.spansOfFlush()
	case level >= protocol.Level9:
		spans, err = x.spansAroundEtcds(s)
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
	spans, err := x.spansAroundEtcds(Span{Start: []byte{0}})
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
