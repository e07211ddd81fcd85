package machine

import (
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/lockqueue"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
)

// opKind is the kind of an operation.
type opKind byte

const (
	OpGet opKind = 1 + iota
	OpPut
	OpDelete
	OpAppend
	OpIncr
	OpExpire
	OpScan
	OpClear
	// opExpireIf is the encoding of an OpExpire with conditions. It never appears in Op.Kind.
	opExpireIf
	OpSplice
	// These two precede the kind of an encoded operation that has the field of that name.
	opMustSucceed
	opReplacesEtcd
)

// operations says what each kind of operation does.
var operations = [...]struct {
	// readOnly is true if the operation changes nothing.
	readOnly bool
	// usesSpan is true if the operation uses Op.Span instead of Op.Key.
	usesSpan bool
	// addsData is true if the operation may add data.
	addsData bool
	// level is the feature level that the operation needs. 0 means any level.
	level uint32
}{
	OpGet:    {readOnly: true},
	OpPut:    {addsData: true},
	OpDelete: {},
	OpAppend: {addsData: true},
	OpIncr:   {addsData: true},
	OpExpire: {},
	OpScan:   {readOnly: true, usesSpan: true},
	OpClear:  {usesSpan: true},
	OpSplice: {addsData: true, level: protocol.Level2},
}

// IsReadOnly reports whether the operation changes nothing.
func (o *Op) IsReadOnly() bool { return operations[o.Kind].readOnly }

// HasSpan reports whether the operation works on the keys in its Span, and not on its Key.
func (o *Op) HasSpan() bool { return operations[o.Kind].usesSpan }

// AddsData reports whether the operation may add data. Such an operation is refused if the disk is full.
func (o *Op) AddsData() bool {
	if o.Shrinks || o.rewritesPlace() {
		return false
	}
	return operations[o.Kind].addsData && (o.Kind != OpSplice || uint64(len(o.Value)) > o.CutBytes)
}

// rewritesPlace reports whether the operation renews or claims an existing place in the queue of a named lock. OpExpire
// cannot do that: it would change the version, which is a new place's token, without storing the token.
func (o *Op) rewritesPlace() bool {
	needsKey := o.Condition == putIfPresent || (o.Condition == putIfVersion && o.Version != 0)
	return o.Kind == OpPut && needsKey && o.TTL > 0 && len(o.Value) <= lockqueue.EncodedBytesMax && isPlace(o.Key)
}

// isPlace reports whether a stored name is that of a place in the queue of a named lock.
func isPlace(name []byte) bool {
	_, nameInDatabase := keyname.Split(name)
	return lockqueue.IsKey(nameInDatabase)
}

// level is the feature level that the operation needs.
func (o *Op) level() uint32 {
	if o.MustSucceed || o.ReplacesEtcd {
		return protocol.Level9
	}
	if o.Type&^(typeLarge|typeExpiringFields) == typeOwnership {
		return protocol.Level6
	}
	if o.Shrinks {
		return protocol.Level4
	}
	if o.Type == typeLargeString || o.Type == typeStringPage || o.Type == typeReceipt || o.Type&typeExpiringFields != 0 ||
		max(len(o.Value), len(o.Expected)) > limits.ValueBytesMax {
		return protocol.Level3
	}
	if o.Type != 0 {
		return protocol.Level2
	}
	return operations[o.Kind].level
}

// LevelOf is the feature level that operations need.
func LevelOf(ops []Op) (level uint32) {
	for i := range ops {
		level = max(level, ops[i].level())
	}
	return level
}

// Level is the feature level that the write needs. It must not enter the log of a group with a lower
// one, because replicas of older releases would apply it differently.
func (w *Write) Level() uint32 {
	level := max(LevelOf(w.Ops), LevelOf(w.Otherwise), LevelOfCompares(w.Compares))
	for i := range w.Compares {
		switch {
		case len(w.Compares[i].Value) > limits.ValueBytesMax:
			level = max(level, protocol.Level3)
		case w.Compares[i].Target == compareContent:
			level = max(level, protocol.Level2)
		}
	}
	return level
}
