package commands

import "slices"

// hyperLogLog is a HyperLogLog in the string format of Redis, so that applications can copy it between Redis and
// Flotilla with GET and SET:
//
//	"HYLL" | encoding (1 byte) | unused (3 bytes) | cached count (8 bytes) | registers
//
// The count is little-endian, and is stale if its highest bit is set. Each register holds a rank. The dense encoding
// uses 6 bits per register, with the first register in the lowest bits. The sparse encoding stores runs of registers
// with the same rank, in the following forms. x is the length of the run minus 1, and v is the rank minus 1.
//
//	00xxxxxx           rank 0
//	01xxxxxx xxxxxxxx  rank 0
//	1vvvvvxx
//
// Redis makes a sparse HyperLogLog dense when it grows beyond 3000 bytes, or needs a rank above 32.
type hyperLogLog []byte

const (
	hllMagic = "HYLL"
	// hllEncoding is the offset of the encoding byte.
	hllEncoding = 4
	hllCountEnd = 16
	// hllCountUnknown is the bit in the last byte of the count that marks it as stale.
	hllCountUnknown = 0x80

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

// valid reports whether the value looks like a HyperLogLog. Sparse registers may still be damaged.
func (h hyperLogLog) valid() bool {
	return len(h) >= hllCountEnd && string(h[:len(hllMagic)]) == hllMagic &&
		(h[hllEncoding] == hllSparse || h[hllEncoding] == hllDense && len(h) == hllDenseBytes)
}

// registers returns all ranks. ok is false if they are damaged.
func (h hyperLogLog) registers() (r *hllRegisters, ok bool) {
	r = new(hllRegisters)
	if h[hllEncoding] == hllDense {
		for i := range r {
			r[i] = h.denseRank(i)
		}
		return r, true
	}
	register := 0
	for at := hllCountEnd; at < len(h); {
		run, ok := h.run(at)
		if !ok || register+run.length > len(r) {
			return nil, false
		}
		for i := range run.length {
			r[register+i] = run.rank
		}
		register += run.length
		at += run.bytes
	}
	return r, register == len(r)
}

// raise sets a register to rank if its current rank is lower. ok is false if the registers are damaged.
func (h *hyperLogLog) raise(register int, rank uint8) (raised, ok bool) {
	if (*h)[hllEncoding] == hllSparse && rank <= hllSparseRankMax {
		return h.raiseSparse(register, rank)
	}
	d, ok := h.dense()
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

// dense returns the dense form.
func (h hyperLogLog) dense() (hyperLogLog, bool) {
	if h[hllEncoding] == hllDense {
		return h, true
	}
	registers, ok := h.registers()
	if !ok {
		return nil, false
	}
	d := make(hyperLogLog, hllDenseBytes)
	copy(d, h[:hllCountEnd])
	d[hllEncoding] = hllDense
	for register, rank := range registers {
		d.setDenseRank(register, rank)
	}
	return d, true
}

// hllRun is a run of registers in the sparse form.
type hllRun struct {
	rank   uint8
	length int
	bytes  int
}

// run decodes the run at a byte offset.
func (h hyperLogLog) run(at int) (r hllRun, ok bool) {
	if at >= len(h) {
		return r, false
	}
	switch b := h[at]; {
	case b&0x80 != 0:
		return hllRun{rank: b>>2&31 + 1, length: int(b&3) + 1, bytes: 1}, true
	case b&0x40 == 0:
		return hllRun{length: int(b) + 1, bytes: 1}, true
	case at+1 < len(h):
		return hllRun{length: int(b&63)<<8 + int(h[at+1]) + 1, bytes: 2}, true
	}
	return r, false
}

func appendRun(to []byte, r hllRun) []byte {
	n := r.length - 1
	switch {
	case n < 0:
		return to
	case r.rank > 0:
		return append(to, 0x80|(r.rank-1)<<2|byte(n))
	case n < 64:
		return append(to, byte(n))
	}
	return append(to, 0x40|byte(n>>8), byte(n))
}

// raiseSparse implements raise by splitting the run that contains the register. It produces the same bytes as Redis.
func (h *hyperLogLog) raiseSparse(register int, rank uint8) (raised, ok bool) {
	first := 0
	at := hllCountEnd
	before := hllCountEnd
	run, ok := h.run(at)
	for ok && register >= first+run.length {
		first += run.length
		before = at
		at += run.bytes
		run, ok = h.run(at)
	}
	if !ok || run.rank >= rank {
		return false, ok
	}
	var space [5]byte
	parts := appendRun(space[:0], hllRun{rank: run.rank, length: register - first})
	parts = appendRun(parts, hllRun{rank: rank, length: 1})
	parts = appendRun(parts, hllRun{rank: run.rank, length: first + run.length - register - 1})
	if grows := len(parts) - run.bytes; grows > 0 && len(*h)+grows > hllSparseBytesMax {
		d, ok := h.dense()
		if ok {
			d.setDenseRank(register, rank)
			*h = d
		}
		return ok, ok
	}
	*h = slices.Replace(*h, at, at+run.bytes, parts...)
	h.joinRuns(before)
	return true, true
}

// joinRuns merges adjacent runs with the same rank if they fit in a single run. It examines as many runs as Redis does.
func (h *hyperLogLog) joinRuns(at int) {
	for range 5 {
		if at+1 >= len(*h) {
			return
		}
		a, b := (*h)[at], (*h)[at+1]
		// This is the combined length in its encoded form, which is the length minus 1.
		length := a&3 + b&3 + 1
		switch {
		case a&0xc0 == 0x40:
			at += 2
		case a&b&0x80 != 0 && a>>2 == b>>2 && length < 4:
			(*h)[at] = a&^3 | length
			*h = slices.Delete(*h, at+1, at+2)
		default:
			at++
		}
	}
}
