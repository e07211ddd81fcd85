package commands

import "slices"

// hyperLogLog is a HyperLogLog in the string format of Redis, so that applications can copy it between Redis and
// Flotilla with GET and SET:
//
//	"HYLL" | encoding (1 byte) | unused (3 bytes) | cached count (8 bytes) | registers
//
// The count is little-endian, and is stale if its highest bit is set. Each register holds a rank: the highest that
// hashElement has computed for an element of that register. The dense encoding uses 6 bits per register, with the first
// register in the lowest bits. The sparse encoding stores runs of registers with the same rank, in the following forms.
// x is the length of the run minus 1, and v is the rank minus 1.
//
//	00xxxxxx           rank 0
//	01xxxxxx xxxxxxxx  rank 0
//	1vvvvvxx           rank 1 to 32
//
// Redis makes a sparse HyperLogLog dense when it grows beyond 3000 bytes, or needs a rank above 32.
type hyperLogLog []byte

const (
	hllMagic = "HYLL"
	// hllEncodingOffset is the offset of the encoding byte.
	hllEncodingOffset = 4
	// hllCountEnd is the offset of the byte after the cached count, where the registers begin.
	hllCountEnd = 16
	// hllCountStaleBit is the bit in the last byte of the count that marks it as stale.
	hllCountStaleBit = 0x80

	hllDense      = 0
	hllSparse     = 1
	hllDenseBytes = hllCountEnd + len(hllRegisters{})*6/8

	hllSparseBytesMax = 3000
	hllSparseRankMax  = 32
)

func newHyperLogLog() hyperLogLog {
	h := append(make(hyperLogLog, 0, hllCountEnd+8), hllMagic...)
	h = append(h, hllSparse)[:hllCountEnd]
	return appendRun(h, hllRun{length: len(hllRegisters{})})
}

// isValid reports whether the value looks like a HyperLogLog. Sparse registers may still be damaged.
func (h hyperLogLog) isValid() bool {
	if len(h) < hllCountEnd || string(h[:len(hllMagic)]) != hllMagic {
		return false
	}
	if h[hllEncodingOffset] == hllDense {
		return len(h) == hllDenseBytes
	}
	return h[hllEncodingOffset] == hllSparse
}

// registers returns all ranks. ok is false if they are damaged.
func (h hyperLogLog) registers() (r *hllRegisters, ok bool) {
	r = new(hllRegisters)
	if h[hllEncodingOffset] == hllDense {
		for i := range r {
			r[i] = h.denseRank(i)
		}
		return r, true
	}
	register := 0
	for offset := hllCountEnd; offset < len(h); {
		run, ok := h.decodeRun(offset)
		if !ok || register+run.length > len(r) {
			return nil, false
		}
		for i := range run.length {
			r[register+i] = run.rank
		}
		register += run.length
		offset += run.bytes
	}
	return r, register == len(r)
}

// raise sets a register to rank if its current rank is lower. ok is false if the registers are damaged.
func (h *hyperLogLog) raise(register int, rank uint8) (raised, ok bool) {
	if (*h)[hllEncodingOffset] == hllSparse && rank <= hllSparseRankMax {
		return h.raiseSparse(register, rank)
	}
	d, ok := h.toDense()
	if !ok || d.denseRank(register) >= rank {
		return false, ok
	}
	d.setDenseRank(register, rank)
	*h = d
	return true, true
}

// denseRank returns a register of the dense form, which packs four registers into three bytes.
func (h hyperLogLog) denseRank(register int) uint8 {
	b := h[hllCountEnd+register/4*3:][:3]
	return uint8((uint32(b[0])|uint32(b[1])<<8|uint32(b[2])<<16)>>(register%4*6)) & 63
}

func (h hyperLogLog) setDenseRank(register int, rank uint8) {
	b := h[hllCountEnd+register/4*3:][:3]
	change := uint32(h.denseRank(register)^rank) << (register % 4 * 6)
	b[0] ^= byte(change)
	b[1] ^= byte(change >> 8)
	b[2] ^= byte(change >> 16)
}

// toDense returns the dense form.
func (h hyperLogLog) toDense() (hyperLogLog, bool) {
	if h[hllEncodingOffset] == hllDense {
		return h, true
	}
	registers, ok := h.registers()
	if !ok {
		return nil, false
	}
	d := make(hyperLogLog, hllDenseBytes)
	copy(d, h[:hllCountEnd])
	d[hllEncodingOffset] = hllDense
	for register, rank := range registers {
		d.setDenseRank(register, rank)
	}
	return d, true
}

// hllRun is a run of registers in the sparse form. length is the number of registers, and bytes is the encoded size.
type hllRun struct {
	rank   uint8
	length int
	bytes  int
}

// decodeRun decodes the run at a byte offset.
func (h hyperLogLog) decodeRun(offset int) (r hllRun, ok bool) {
	if offset >= len(h) {
		return r, false
	}
	switch b := h[offset]; {
	case b&0x80 != 0:
		return hllRun{rank: b>>2&31 + 1, length: int(b&3) + 1, bytes: 1}, true
	case b&0x40 == 0:
		return hllRun{length: int(b) + 1, bytes: 1}, true
	case offset+1 < len(h):
		return hllRun{length: int(b&63)<<8 + int(h[offset+1]) + 1, bytes: 2}, true
	}
	return r, false
}

func appendRun(dst []byte, r hllRun) []byte {
	n := r.length - 1
	switch {
	case n < 0:
		return dst
	case r.rank > 0:
		return append(dst, 0x80|(r.rank-1)<<2|byte(n))
	case n < 64:
		return append(dst, byte(n))
	}
	return append(dst, 0x40|byte(n>>8), byte(n))
}

// raiseSparse implements raise by splitting the run that contains the register. It produces the same bytes as Redis.
func (h *hyperLogLog) raiseSparse(register int, rank uint8) (raised, ok bool) {
	runStart := 0
	offset := hllCountEnd
	previousOffset := hllCountEnd
	run, ok := h.decodeRun(offset)
	for ok && register >= runStart+run.length {
		runStart += run.length
		previousOffset = offset
		offset += run.bytes
		run, ok = h.decodeRun(offset)
	}
	if !ok || run.rank >= rank {
		return false, ok
	}
	var buf [5]byte
	parts := appendRun(buf[:0], hllRun{rank: run.rank, length: register - runStart})
	parts = appendRun(parts, hllRun{rank: rank, length: 1})
	parts = appendRun(parts, hllRun{rank: run.rank, length: runStart + run.length - register - 1})
	if addedBytes := len(parts) - run.bytes; addedBytes > 0 && len(*h)+addedBytes > hllSparseBytesMax {
		d, ok := h.toDense()
		if ok {
			d.setDenseRank(register, rank)
			*h = d
		}
		return ok, ok
	}
	*h = slices.Replace(*h, offset, offset+run.bytes, parts...)
	h.joinRuns(previousOffset)
	return true, true
}

// joinRuns merges adjacent runs with the same rank if they fit in a single run. It examines as many runs as Redis does.
func (h *hyperLogLog) joinRuns(offset int) {
	for range 5 {
		if offset+1 >= len(*h) {
			return
		}
		a, b := (*h)[offset], (*h)[offset+1]
		// This is the combined length in its encoded form, which is the length minus 1.
		length := a&3 + b&3 + 1
		switch {
		case a&0xc0 == 0x40:
			offset += 2
		case a&b&0x80 != 0 && a>>2 == b>>2 && length < 4:
			(*h)[offset] = a&^3 | length
			*h = slices.Delete(*h, offset+1, offset+2)
		default:
			offset++
		}
	}
}
