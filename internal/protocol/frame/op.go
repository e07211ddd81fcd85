package frame

import "encoding/binary"

// OpKind is the kind of an operation.
type OpKind byte

// The kinds of operations.
const (
	Get OpKind = 1 + iota
	Put
	Delete
	Append
	Incr
	Expire
)

// Flags are the options of an operation.
type Flags byte

// The options, as in kv.proto.
const (
	NoValue Flags = 1 << iota
	AnyType
	KeepTTL
	Previous
	// MustSucceed makes the group refuse the command if the operation would fail. Below level 9 it is ignored.
	MustSucceed
)

// optionalFieldsFlag marks an operation or a result whose optional fields are present.
const optionalFieldsFlag = 128

// The bits in the condition of an Expire. They require that the key has no expiry time, that it has one, that the new
// time is later than the old one, and that it is sooner.
const (
	IfNone = 1 << iota
	IfAny
	IfLater
	IfSooner
)

// conditionMax is the highest condition of a Put; see flotillav1.Put_Condition.
const conditionMax = 4

// Op is an operation on one key in a frame, which is a batch of small commands for one group. Its encoding needs no
// allocations, unlike protobuf. The fields mean the same as in kv.proto.
type Op struct {
	Kind       OpKind
	Flags      Flags
	Condition  byte
	Key, Value []byte

	Version           uint64
	Expected          []byte
	TTL, ExpireAt, By int64
}

// Append appends the operation to the body of a command.
func (o *Op) Append(buf []byte) []byte {
	if o.Condition == 0 && o.Version == 0 && len(o.Expected) == 0 && o.TTL|o.ExpireAt|o.By == 0 {
		return appendBytes(appendBytes(append(buf, byte(o.Kind), byte(o.Flags)), o.Key), o.Value)
	}
	buf = appendBytes(appendBytes(append(buf, byte(o.Kind), byte(o.Flags)|optionalFieldsFlag), o.Key), o.Value)
	buf = appendBytes(binary.AppendUvarint(append(buf, o.Condition), o.Version), o.Expected)
	return binary.AppendVarint(binary.AppendVarint(binary.AppendVarint(buf, o.TTL), o.ExpireAt), o.By)
}

// Cut decodes the first operation of body into o, which then aliases body. ok is false if the operation is malformed.
func (o *Op) Cut(body []byte) (rest []byte, ok bool) {
	d := decoder{b: body}
	kind := OpKind(d.byte())
	flags := d.byte()
	*o = Op{Kind: kind, Flags: Flags(flags &^ optionalFieldsFlag), Key: d.bytes(), Value: d.bytes()}
	if flags&optionalFieldsFlag != 0 {
		o.Condition = d.byte()
		o.Version = d.uint()
		o.Expected = d.bytes()
		o.TTL = d.int()
		o.ExpireAt = d.int()
		o.By = d.int()
	}
	return d.b, !d.failed && kind >= Get && kind <= Expire
}

// HasAllowedOptions reports whether the operation's options are allowed in a frame. It does not check the key or the size.
func (o *Op) HasAllowedOptions() bool {
	hasTwoExpiries := o.TTL != 0 && o.ExpireAt != 0
	if o.Kind == Put && (o.Condition > conditionMax || hasTwoExpiries) {
		return false
	}
	return o.TTL >= 0 && o.ExpireAt >= 0
}

func appendBytes(buf, b []byte) []byte {
	return append(binary.AppendUvarint(buf, uint64(len(b))), b...)
}

// decoder reads fields. After the first failure it returns zero values.
type decoder struct {
	b      []byte
	failed bool
}

// take returns the next n bytes.
func (d *decoder) take(n uint64) []byte {
	if n > uint64(len(d.b)) {
		d.b = nil
		d.failed = true
		return nil
	}
	v := d.b[:n:n]
	d.b = d.b[n:]
	return v
}

func (d *decoder) byte() byte {
	if v := d.take(1); v != nil {
		return v[0]
	}
	return 0
}

func (d *decoder) uint() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.b = nil
		d.failed = true
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) int() int64 {
	v := d.uint()
	return int64(v>>1) ^ -int64(v&1)
}

// bytes reads a length-prefixed byte string. It returns nil if the length is 0.
func (d *decoder) bytes() []byte {
	if n := d.uint(); n > 0 {
		return d.take(n)
	}
	return nil
}
