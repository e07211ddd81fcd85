package machine

import (
	"bytes"
	"errors"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// A virtual etcd is a whole key space in one key, which a cleanup script must not delete by accident. From level 9 on, an
// operation on that key gets StatusWrongType, and all clears spare it, unless the operation has ReplacesEtcd. Redis
// commands are checked where they run; see keyspace.Space.GuardEtcds.

// typeEtcd is the type of a virtual etcd, without typeLarge and typeExpiringFields.
const typeEtcd byte = 6

func isEtcdType(t byte) bool { return t&^(typeLarge|typeExpiringFields) == typeEtcd }

// MayDestroyEtcd reports whether an operation needs ReplacesEtcd if its key holds a virtual etcd. The etcd's own writes
// do not, and neither does removing an expiry, which an earlier release may have set.
func (o *Op) MayDestroyEtcd() bool {
	if !keyname.MayBeEtcd(o.Key) || o.IsReadOnly() {
		return false
	}
	removesExpiry := o.Kind == OpExpire && o.TTL == 0 && o.ExpireAt == 0
	// Only a Redis command has Shrinks.
	return !isEtcdType(o.Type) && !removesExpiry && !o.Shrinks
}

// guardEtcd reports whether an operation is refused because its key holds a virtual etcd. The result has a meaning only
// if it is.
func (x *effects) guardEtcd(o *Op) (res Result, isRefused bool, err error) {
	if o.ReplacesEtcd || !o.MayDestroyEtcd() || x.machine.state.Level < protocol.Level9 {
		return Result{}, false, nil
	}
	old, exists, err := x.get(o.Key)
	return wrongType(old), exists && isEtcdType(old.Type), err
}

// spansAroundEtcds returns spans that cover a span of database 0, except for its virtual etcds. It returns nil if the span
// has none.
func (x *effects) spansAroundEtcds(s Span) (spans []Span, err error) {
	lo, hi := x.bounds(s)
	etcdsLo, etcdsHi := x.bounds(Span{Prefix: []byte(keyname.EtcdPrefix)})
	from := slices.MaxFunc([][]byte{lo, etcdsLo}, bytes.Compare)
	to := slices.MinFunc([][]byte{hi, etcdsHi}, bytes.Compare)
	if bytes.Compare(from, to) >= 0 {
		return nil, nil
	}
	rest := Span{Start: s.Start, End: s.End, Prefix: s.Prefix}
	// mayHaveOrdinaryKeys is true if there may be ordinary keys between rest.Start and the iterator.
	mayHaveOrdinaryKeys := true
	it := x.iter(from, to)
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var r Record
		r, err = decodeRecord(it.Value())
		if !isEtcdType(r.Type) {
			mayHaveOrdinaryKeys = true
			continue
		}
		name := slices.Clone(it.Key()[spaceBytes:])
		if mayHaveOrdinaryKeys {
			spans = append(spans, Span{Start: rest.Start, End: name, Prefix: s.Prefix})
		}
		rest.Start = slices.Concat(name, []byte{0})
		mayHaveOrdinaryKeys = false
	}
	if len(spans) > 0 {
		spans = append(spans, rest)
	}
	return spans, errors.Join(err, it.Close())
}
