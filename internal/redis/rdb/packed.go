package rdb

import "encoding/binary"

// Redis stores a small collection in one block of memory, and dumps that block as a string. The functions below decode
// such strings, and pass each element to the function add. They return false if add returns false, or if the string is
// damaged. Integers are little-endian.

// readIntset reads a set of integers:
//
//	element width   4 bytes: 2, 4 or 8
//	element count   4 bytes
//	element ...
func readIntset(b []byte, add func(item []byte) bool) bool {
	if len(b) < 8 {
		return false
	}
	width := uint64(binary.LittleEndian.Uint32(b))
	n := uint64(binary.LittleEndian.Uint32(b[4:]))
	isUnknownWidth := width != 2 && width != 4 && width != 8
	if isUnknownWidth || uint64(len(b)-8) != n*width {
		return false
	}
	for b = b[8:]; len(b) > 0; b = b[width:] {
		if !add(decimalText(b[:width])) {
			return false
		}
	}
	return true
}

// readListpack reads a listpack:
//
//	total size      4 bytes
//	element count   2 bytes; 65535 means that many or more
//	element ...     encoding, content, and the size of both; see backlen.go
//	end             1 byte: 255
func readListpack(b []byte, add func(item []byte) bool) bool {
	if len(b) < 7 || binary.LittleEndian.Uint32(b) != uint32(len(b)) || b[len(b)-1] != 255 {
		return false
	}
	count := binary.LittleEndian.Uint16(b[4:])
	d := decoder{rest: b[6 : len(b)-1]}
	n := 0
	for ; len(d.rest) > 0; n++ {
		restBefore := len(d.rest)
		if !add(d.listpackItem()) {
			return false
		}
		d.skipBacklen(restBefore - len(d.rest))
	}
	return d.fault == "" && (count == 65535 || int(count) == n)
}

// listpackItem reads an element. Its first byte selects, in the order of the cases: a 7-bit integer, a string with a 6-bit
// length, a 13-bit integer, a string with a 12-bit or 32-bit length, or an integer of 2, 3, 4 or 8 bytes.
func (d *decoder) listpackItem() []byte {
	first := d.byte()
	switch {
	case first < 0x80:
		return decimalText([]byte{first, 0})
	case first < 0xc0:
		return d.take(uint64(first & 0x3f))
	case first < 0xe0:
		// This is a signed 13-bit integer.
		n := uint16(first)<<8 | uint16(d.byte())
		return decimalText(binary.LittleEndian.AppendUint16(nil, uint16(int16(n<<3)>>3)))
	case first < 0xf0:
		return d.take(uint64(first&0x0f)<<8 | uint64(d.byte()))
	case first == 0xf0:
		return d.take(uint64(uint32(signedInt(d.take(4)))))
	case first <= 0xf3:
		return decimalText(d.take(uint64(first - 0xf1 + 2)))
	case first == 0xf4:
		return decimalText(d.take(8))
	}
	d.fail(errFormat)
	return nil
}

// readZiplist reads a ziplist:
//
//	total size      4 bytes
//	tail offset     4 bytes
//	element count   2 bytes; 65535 means that many or more
//	element ...     the size of the previous element (1 byte, or 254 and 4 bytes), encoding, content
//	end             1 byte: 255
func readZiplist(b []byte, add func(item []byte) bool) bool {
	if len(b) < 11 || binary.LittleEndian.Uint32(b) != uint32(len(b)) || b[len(b)-1] != 255 {
		return false
	}
	count := binary.LittleEndian.Uint16(b[8:])
	d := decoder{rest: b[10 : len(b)-1]}
	n := 0
	for ; len(d.rest) > 0; n++ {
		if d.byte() == 254 {
			d.take(4)
		}
		if !add(d.ziplistItem()) {
			return false
		}
	}
	return d.fault == "" && (count == 65535 || int(count) == n)
}

// ziplistItem reads an element: a string with a 6-, 14- or 32-bit length if its first byte is below 0xc0, else an integer.
func (d *decoder) ziplistItem() []byte {
	first := d.byte()
	switch {
	case first < 0x40:
		return d.take(uint64(first))
	case first < 0x80:
		return d.take(uint64(first&0x3f)<<8 | uint64(d.byte()))
	case first < 0xc0:
		size := d.take(4)
		if len(size) < 4 {
			return nil
		}
		return d.take(uint64(binary.BigEndian.Uint32(size)))
	case first > 0xf0 && first < 0xfe:
		// The encoding byte itself holds an integer from 0 to 12.
		return decimalText([]byte{first - 0xf1})
	}
	size := map[byte]uint64{0xfe: 1, 0xc0: 2, 0xf0: 3, 0xd0: 4, 0xe0: 8}[first]
	if size == 0 {
		d.fail(errFormat)
	}
	return decimalText(d.take(size))
}

// packer writes the elements of a listpack.
type packer struct {
	b     []byte
	count int
	form  Backlen
}

func (p *packer) ints(list ...int64) {
	for _, n := range list {
		if n >= 0 && n < 0x80 {
			p.element([]byte{byte(n)}, nil)
		} else {
			p.element([]byte{0xf4}, binary.LittleEndian.AppendUint64(nil, uint64(n)))
		}
	}
}

func (p *packer) string(s []byte) {
	switch n := len(s); {
	case n < 1<<6:
		p.element([]byte{0x80 | byte(n)}, s)
	case n < 1<<12:
		p.element([]byte{0xe0 | byte(n>>8), byte(n)}, s)
	default:
		p.element(binary.LittleEndian.AppendUint32([]byte{0xf0}, uint32(n)), s)
	}
}

func (p *packer) element(encoding, content []byte) {
	p.count++
	p.b = append(append(p.b, encoding...), content...)
	p.b = p.form.append(p.b, len(encoding)+len(content))
}
