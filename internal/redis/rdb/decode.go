package rdb

import (
	"encoding/binary"
	"fmt"
	"math"
	"strconv"

	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

// The error replies of RESTORE.
const (
	errChecksum = "ERR DUMP payload version or checksum are wrong"
	errFormat   = "ERR Bad data format"
	errTooLarge = reply.UnsupportedPrefix + "the value in the payload is too large"
)

// Limits bounds the memory that decoding a payload may use.
type Limits struct {
	// Bytes limits the total size of expanded data: decompressed strings, and the field names that a stream stores once
	// for many entries.
	Bytes int
	// MayBuild is called before each allocation, and can refuse it. It may be nil.
	MayBuild func(bytes int) bool
}

// Decode returns the value in a payload. The value may share memory with the payload. If the payload is damaged or
// exceeds the limits, fault is the error reply for RESTORE.
//
// Decode accepts payloads of any version. The format of a type never changes, because later servers must still read it.
func Decode(payload []byte, limits Limits) (v Value, fault string) {
	end := len(payload) - footerBytes
	if end < 0 || binary.LittleEndian.Uint64(payload[end+2:]) != checksum(payload[:end+2]) {
		return v, errChecksum
	}
	if end > 0 && !isKnownTypeIn(payload[0], binary.LittleEndian.Uint16(payload[end:])) {
		return v, unknownType(payload[0])
	}
	d := decoder{rest: payload[:end], limits: limits}
	v = d.checkedValue(d.byte())
	if d.refusalReason != "" {
		return v, reply.UnsupportedPrefix + d.refusalReason
	}
	if v.isEmpty() {
		d.fail(errFormat)
	}
	return v, d.fault
}

// checkedValue reads and validates a value with the given type number. The value may be empty.
func (d *decoder) checkedValue(valueType byte) Value {
	v := d.value(valueType)
	if d.fault == "" && hasDuplicates(v) {
		d.fail(errFormat)
	}
	if !v.hasExpiries() {
		v.Expiries = nil
	}
	return v
}

func (v *Value) isEmpty() bool { return v.Stream == nil && len(v.Items) == 0 }

func unknownType(valueType byte) string {
	return fmt.Sprintf("%sthe payload has a value of type %d, which Flotilla cannot store", reply.UnsupportedPrefix, valueType)
}

// IsString reports whether the value in a payload is a string.
func IsString(payload []byte) bool { return len(payload) > 0 && payload[0] == typeString }

// decoder reads a payload. After an error nothing is left to read, and all results are empty.
type decoder struct {
	rest   []byte
	limits Limits
	fault  string
	// refusalReason says why a well-formed value cannot be stored. Unlike a fault, it does not stop decoding.
	refusalReason string
}

// itemBytes estimates the memory of an element, excluding its content.
const itemBytes = 32

// mayBuild reports whether the given number of bytes may be allocated. If not, decoding fails.
func (d *decoder) mayBuild(bytes int) bool {
	if d.limits.MayBuild != nil && !d.limits.MayBuild(bytes) {
		d.fail(errTooLarge)
	}
	return d.fault == ""
}

// mayExpand is like mayBuild for decompressed data, which also counts against Limits.Bytes.
func (d *decoder) mayExpand(bytes uint64) bool {
	if bytes > uint64(d.limits.Bytes) {
		d.fail(errTooLarge)
		return false
	}
	d.limits.Bytes -= int(bytes)
	return d.mayBuild(int(bytes))
}

func (d *decoder) fail(fault string) {
	if d.fault == "" {
		d.fault = fault
	}
	d.rest = nil
}

func (d *decoder) value(valueType byte) Value {
	switch valueType {
	case typeString:
		return Value{Kind: keyspace.KindString, Items: [][]byte{d.string()}}
	case typeList:
		return Value{Kind: keyspace.KindList, Items: d.strings(1 /* stringsPerElement */)}
	case typeSet:
		return Value{Kind: keyspace.KindSet, Items: d.strings(1 /* stringsPerElement */)}
	case typeHash:
		return Value{Kind: keyspace.KindHash, Items: d.strings(2 /* stringsPerElement */)}
	case typeHashTimed:
		return d.timedHash()
	case typeHashTimedListpack:
		return d.timedListpack()
	case typeHashTimedValkey:
		return d.valkeyHash()
	case typeZSet:
		return d.zset(func() float64 { return math.Float64frombits(uint64(signedInt(d.take(8)))) })
	case typeZSetText:
		return d.zset(d.textScore)
	case typeListZiplist:
		return Value{Kind: keyspace.KindList, Items: d.readPacked(readZiplist)}
	case typeSetIntset:
		return Value{Kind: keyspace.KindSet, Items: d.readPacked(readIntset)}
	case typeSetListpack:
		return Value{Kind: keyspace.KindSet, Items: d.readPacked(readListpack)}
	case typeHashZiplist:
		return d.checkPairs(Value{Kind: keyspace.KindHash, Items: d.readPacked(readZiplist)})
	case typeHashListpack:
		return d.checkPairs(Value{Kind: keyspace.KindHash, Items: d.readPacked(readListpack)})
	case typeZSetZiplist:
		return d.zsetFromPairs(d.readPacked(readZiplist))
	case typeZSetListpack:
		return d.zsetFromPairs(d.readPacked(readListpack))
	case typeListOfZiplists:
		return d.quicklist(func() [][]byte { return d.readPacked(readZiplist) })
	case typeListOfListpacks:
		return d.quicklist(d.node)
	case typeStream, typeStream2, typeStream3, typeStream4, typeStream5:
		return Value{Kind: keyspace.KindStream, Stream: d.stream(valueType)}
	}
	d.fail(unknownType(valueType))
	return Value{}
}

// hasDuplicates reports whether a name occurs twice in a hash, a set or a sorted set.
func hasDuplicates(v Value) bool {
	step := 1
	switch v.Kind {
	case keyspace.KindString, keyspace.KindList, keyspace.KindStream:
		return false
	case keyspace.KindHash:
		step = 2
	}
	seen := make(map[string]struct{}, len(v.Items)/step)
	for i := 0; i < len(v.Items); i += step {
		seen[string(v.Items[i])] = struct{}{}
	}
	return len(seen) < len(v.Items)/step
}

func (d *decoder) take(n uint64) []byte {
	if n > uint64(len(d.rest)) {
		d.fail(errFormat)
		return nil
	}
	taken := d.rest[:n:n]
	d.rest = d.rest[n:]
	return taken
}

func (d *decoder) byte() byte {
	if b := d.take(1); len(b) > 0 {
		return b[0]
	}
	return 0
}

// length reads a length. If isSpecial is true, n instead identifies a special string encoding.
func (d *decoder) length() (n uint64, isSpecial bool) {
	first := d.byte()
	low := uint64(first & 0x3f)
	switch {
	case first < length14:
		return low, false
	case first < length32:
		return low<<8 | uint64(d.byte()), false
	case first >= specialMarker:
		return low, true
	}
	size := map[byte]uint64{length32: 4, length64: 8}[first]
	if size == 0 {
		d.fail(errFormat)
	}
	for _, b := range d.take(size) {
		n = n<<8 | uint64(b)
	}
	return n, false
}

func (d *decoder) string() []byte {
	d.mayBuild(itemBytes)
	n, isSpecial := d.length()
	switch {
	case !isSpecial:
		return d.take(n)
	case n <= specialInt32:
		return decimalText(d.take(1 << n))
	case n != specialLZF:
		d.fail(errFormat)
		return nil
	}
	compressedBytes, _ := d.length()
	size, _ := d.length()
	compressed := d.take(compressedBytes)
	if size > uint64(len(compressed))*lzfGrowthMax {
		d.fail(errFormat)
	}
	if d.fault != "" || !d.mayExpand(size) {
		return nil
	}
	s, ok := decompress(compressed, int(size))
	if !ok {
		d.fail(errFormat)
	}
	return s
}

// decimalText formats a little-endian integer as decimal text.
func decimalText(b []byte) []byte { return strconv.AppendInt(nil, signedInt(b), 10) }

// readRepeatedly reads a count, and calls the function read that many times. A wrong count is harmless, because reading
// past the end fails.
func (d *decoder) readRepeatedly(read func()) {
	n, _ := d.length()
	for ; n > 0 && d.fault == ""; n-- {
		read()
	}
}

// strings reads a count, and then that many elements. Each consists of stringsPerElement strings.
func (d *decoder) strings(stringsPerElement int) (items [][]byte) {
	d.readRepeatedly(func() {
		for range stringsPerElement {
			items = append(items, d.string())
		}
	})
	return items
}

func (d *decoder) zset(readScore func() float64) Value {
	v := Value{Kind: keyspace.KindZSet}
	d.readRepeatedly(func() {
		v.Items = append(v.Items, d.string())
		v.Scores = append(v.Scores, readScore())
		if math.IsNaN(v.Scores[len(v.Scores)-1]) {
			d.fail(errFormat)
		}
	})
	return v
}

// textScore reads a score as Redis wrote it before 4.0.
func (d *decoder) textScore() float64 {
	switch n := d.byte(); n {
	case 255:
		return math.Inf(-1)
	case 254:
		return math.Inf(1)
	case 253:
		return math.NaN()
	default:
		return d.parseScore(d.take(uint64(n)))
	}
}

func (d *decoder) parseScore(text []byte) float64 {
	f, err := strconv.ParseFloat(string(text), 64)
	if err != nil || math.IsNaN(f) {
		d.fail(errFormat)
	}
	return f
}

func (d *decoder) checkPairs(v Value) Value {
	if len(v.Items)%2 != 0 {
		d.fail(errFormat)
	}
	return v
}

// zsetFromPairs builds a sorted set from alternating members and scores.
func (d *decoder) zsetFromPairs(items [][]byte) Value {
	v := Value{Kind: keyspace.KindZSet}
	if len(items)%2 != 0 {
		d.fail(errFormat)
		return v
	}
	for i := 0; i < len(items); i += 2 {
		v.Items = append(v.Items, items[i])
		v.Scores = append(v.Scores, d.parseScore(items[i+1]))
	}
	return v
}

// quicklist reads a list that is stored in nodes.
func (d *decoder) quicklist(readNode func() [][]byte) Value {
	v := Value{Kind: keyspace.KindList}
	d.readRepeatedly(func() { v.Items = append(v.Items, readNode()...) })
	return v
}

// node reads a node of a list: one large element, or a listpack.
func (d *decoder) node() [][]byte {
	switch kind, _ := d.length(); kind {
	case 1:
		return [][]byte{d.string()}
	case 2:
		return d.readPacked(readListpack)
	}
	d.fail(errFormat)
	return nil
}

// readPacked reads a string, and decodes it with the function unpack as a listpack, ziplist or intset.
func (d *decoder) readPacked(unpack func(b []byte, add func(item []byte) bool) bool) (items [][]byte) {
	if !unpack(d.string(), func(item []byte) bool {
		items = append(items, item)
		return d.mayBuild(itemBytes)
	}) {
		d.fail(errFormat)
		return nil
	}
	return items
}

// lzfGrowthMax is the highest compression ratio that LZF can reach.
const lzfGrowthMax = 88

// decompress decompresses an LZF string. A control byte n below 32 is followed by n+1 literal bytes. Any other control
// byte starts a back reference: its upper 3 bits encode the length, and its lower 5 bits and a further byte encode the
// distance.
func decompress(in []byte, size int) (out []byte, ok bool) {
	d := decoder{rest: in}
	out = make([]byte, 0, size)
	for len(d.rest) > 0 {
		control := int(d.byte())
		if control < 32 {
			out = append(out, d.take(uint64(control)+1)...)
		} else {
			n := control >> 5
			if n == 7 {
				n += int(d.byte())
			}
			start := len(out) - (control&31)<<8 - int(d.byte()) - 1
			if start < 0 {
				d.fail(errFormat)
				break
			}
			// Copy byte by byte, because the source may overlap the bytes that are being appended.
			for i := range n + 2 {
				out = append(out, out[start+i])
			}
		}
		if len(out) > size {
			return nil, false
		}
	}
	return out, d.fault == "" && len(out) == size
}
