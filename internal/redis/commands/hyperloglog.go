package commands

import (
	"encoding/binary"
	"math"
	"math/bits"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
)

func hyperLogLogFamily() family {
	return family{
		"pfadd":   runPFAdd,
		"pfcount": runPFCount,
		"pfmerge": runPFMerge,
	}
}

const errDamagedHLL = "INVALIDOBJ Corrupted HLL object detected"

// hyperLogLog returns the HyperLogLog that argument i names, or nil if the key is absent. The caller must not modify it.
func (c *Call) hyperLogLog(i int) hyperLogLog {
	h := hyperLogLog(c.stringKey(i).Bytes())
	if h != nil && !h.isValid() {
		c.fail("WRONGTYPE Key is not a valid HyperLogLog string value.")
		return nil
	}
	return h
}

func runPFAdd(c *Call) {
	old := c.hyperLogLog(1)
	h := slices.Clone(old)
	changed := false
	if old == nil {
		h = newHyperLogLog()
		changed = true
	}
	for _, element := range c.args[2:] {
		register, rank := hashElement(element)
		raised, ok := h.raise(register, rank)
		if !ok {
			c.fail(errDamagedHLL)
			return
		}
		changed = changed || raised
	}
	if changed {
		c.setHyperLogLog(h)
	}
	c.answerBool(changed)
}

// setHyperLogLog marks the cached count of h as stale, and stores h in the key that argument 1 names.
func (c *Call) setHyperLogLog(h hyperLogLog) {
	h[hllCountEnd-1] |= hllCountStaleBit
	k := c.key(1)
	k.SetBytes(h, k.Expires())
}

// runPFCount uses the cached count if there is one, as in a value that was copied from Redis. Unlike Redis, it never
// updates the cache, so that the command is read-only.
func runPFCount(c *Call) {
	if len(c.args) == 2 {
		if h := c.hyperLogLog(1); h != nil && h[hllCountEnd-1]&hllCountStaleBit == 0 {
			c.answer(reply.Int(int64(binary.LittleEndian.Uint64(h[hllCountEnd-8:]))))
			return
		}
	}
	registers, _ := c.mergeRegisters()
	c.answer(reply.Int(registers.count()))
}

func runPFMerge(c *Call) {
	registers, anyDense := c.mergeRegisters()
	old := c.hyperLogLog(1)
	h := slices.Clone(old)
	if old == nil {
		h = newHyperLogLog()
	}
	if anyDense {
		h, _ = h.toDense()
	}
	for register, rank := range registers {
		if rank > 0 {
			h.raise(register, rank)
		}
	}
	c.setHyperLogLog(h)
	c.answer(reply.OK())
}

// mergeRegisters returns the highest ranks of all HyperLogLogs that the arguments name, and whether one of
// them is dense.
func (c *Call) mergeRegisters() (merged *hllRegisters, anyDense bool) {
	merged = new(hllRegisters)
	for i := range c.args[1:] {
		h := c.hyperLogLog(1 + i)
		if h == nil {
			continue
		}
		// Charge for each argument, because the same key may be named many times.
		c.Space.Work(len(merged))
		if c.Space.Stopped() {
			break
		}
		registers, ok := h.registers()
		if !ok {
			c.fail(errDamagedHLL)
			break
		}
		for register, rank := range registers {
			merged[register] = max(merged[register], rank)
		}
		anyDense = anyDense || h[hllEncodingOffset] == hllDense
	}
	return merged, anyDense
}

// hllRegisters holds the highest rank that each register has seen.
type hllRegisters [1 << hllIndexBits]uint8

const hllIndexBits = 14

// hashElement returns an element's register and its rank, which is 1 plus the trailing zeros in the rest of its hash.
func hashElement(element []byte) (register int, rank uint8) {
	hash := murmur64A(element, 0xadc83b19)
	rest := hash>>hllIndexBits | 1<<(64-hllIndexBits)
	return int(hash & (1<<hllIndexBits - 1)), uint8(bits.TrailingZeros64(rest) + 1)
}

// murmur64A is the hash function MurmurHash2 for 64-bit machines.
func murmur64A(b []byte, seed uint64) uint64 {
	const m, r = 0xc6a4a7935bd1e995, 47
	h := seed ^ uint64(len(b))*m
	for ; len(b) >= 8; b = b[8:] {
		k := binary.LittleEndian.Uint64(b) * m
		k = (k ^ k>>r) * m
		h = (h ^ k) * m
	}
	if len(b) > 0 {
		var last [8]byte
		copy(last[:], b)
		h = (h ^ binary.LittleEndian.Uint64(last[:])) * m
	}
	h = (h ^ h>>r) * m
	return h ^ h>>r
}

// count estimates how many elements the registers have seen. The method is the improved estimator of Otmar Ertl,
// "New cardinality estimation algorithms for HyperLogLog sketches", algorithm 6.
func (r *hllRegisters) count() int64 {
	const m, rankMax = float64(len(r)), 64 - hllIndexBits + 1
	var histogram [64]int
	for _, rank := range r {
		histogram[rank]++
	}
	z := m * hllTau((m-float64(histogram[rankMax]))/m)
	for rank := rankMax - 1; rank >= 1; rank-- {
		z = (z + float64(histogram[rank])) * 0.5
	}
	z += m * hllSigma(float64(histogram[0])/m)
	return int64(math.Round(0.5 / math.Ln2 * m * m / z))
}

func hllSigma(x float64) float64 {
	if x == 1 {
		return math.Inf(1)
	}
	z, y := x, 1.0
	for previous := math.NaN(); z != previous; y += y {
		previous = z
		x *= x
		z += x * y
	}
	return z
}

func hllTau(x float64) float64 {
	if x == 0 || x == 1 {
		return 0
	}
	z, y := 1-x, 1.0
	for previous := math.NaN(); z != previous; {
		previous = z
		x = math.Sqrt(x)
		y *= 0.5
		z -= (1 - x) * (1 - x) * y
	}
	return z / 3
}
