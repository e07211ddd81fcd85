package machine

import (
	"encoding/binary"
	"errors"
)

// errMalformed means that stored or committed bytes cannot be decoded.
var errMalformed = errors.New("malformed")

// encoder appends fields. The package comment describes the formats.
type encoder struct{ b []byte }

func (e *encoder) byte(v byte)    { e.b = append(e.b, v) }
func (e *encoder) uint(v uint64)  { e.b = binary.AppendUvarint(e.b, v) }
func (e *encoder) int(v int64)    { e.b = binary.AppendVarint(e.b, v) }
func (e *encoder) fixed(v uint64) { e.b = binary.BigEndian.AppendUint64(e.b, v) }
func (e *encoder) bytes(v []byte) {
	e.uint(uint64(len(v)))
	e.b = append(e.b, v...)
}

func (e *encoder) bool(v bool) { e.b = append(e.b, bitIf(v, 1)) }

// bitIf returns bit if v is true, and 0 otherwise.
func bitIf(v bool, bit byte) byte {
	if v {
		return bit
	}
	return 0
}

// decoder reads fields. After the first failure it returns zero values and keeps the error.
// Byte slices share memory with the input.
type decoder struct {
	b   []byte
	err error
	// ownsInput is true if the decoder has the only reference to b, so that decoded slices can be retained without a
	// copy.
	ownsInput bool
}

func (d *decoder) fail() {
	d.b = nil
	d.err = errMalformed
}

func (d *decoder) byte() byte {
	if len(d.b) < 1 {
		d.fail()
		return 0
	}
	v := d.b[0]
	d.b = d.b[1:]
	return v
}

func (d *decoder) uint() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) int() int64 {
	v, n := binary.Varint(d.b)
	if n <= 0 {
		d.fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) fixed() uint64 {
	if len(d.b) < 8 {
		d.fail()
		return 0
	}
	v := binary.BigEndian.Uint64(d.b)
	d.b = d.b[8:]
	return v
}

func (d *decoder) bytes() []byte {
	n := d.uint()
	if n > uint64(len(d.b)) {
		d.fail()
		return nil
	}
	v := d.b[:n:n]
	d.b = d.b[n:]
	return v
}

// count reads the length of a list. Each element takes at least one byte, so a wrong length
// cannot make the caller allocate more than the input's size.
func (d *decoder) count() int {
	n := d.uint()
	if n > uint64(len(d.b)) {
		d.fail()
		return 0
	}
	return int(n)
}

func (d *decoder) bool() bool { return d.byte() != 0 }

// checkEnd returns an error if a read has failed, or if input is left over.
func (d *decoder) checkEnd() error {
	if d.err == nil && len(d.b) != 0 {
		d.err = errMalformed
	}
	return d.err
}
