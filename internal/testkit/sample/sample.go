package sample

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

// Noise returns bytes that do not compress.
func Noise(seed, length int) []byte {
	data := make([]byte, length)
	newSource(seed).Read(data)
	return data
}

func newSource(seed int) *rand.ChaCha8 {
	var key [32]byte
	binary.BigEndian.PutUint64(key[:], uint64(seed))
	return rand.NewChaCha8(key)
}

// JSON returns the orders of a shop, one on each line, cut off at the given length. All IDs, names, times and numbers are
// random, so little repeats but the names of the fields.
func JSON(seed, length int) []byte {
	r := rand.New(newSource(seed))
	oneOf := func(words ...string) string { return words[r.IntN(len(words))] }
	word := func() string {
		var w strings.Builder
		for range 2 + r.IntN(3) {
			w.WriteByte("bcdfghklmnprstvw"[r.IntN(16)])
			w.WriteByte("aeiou"[r.IntN(5)])
		}
		return w.String()
	}
	var data []byte
	for len(data) < length {
		data = fmt.Appendf(data, `{"id":"%016x%016x","created_at":%q,"status":%q,`, r.Uint64(), r.Uint64(),
			time.Unix(1_700_000_000+r.Int64N(1e8), 0).UTC().Format(time.RFC3339), oneOf("open", "paid", "shipped", "returned"))
		data = fmt.Appendf(data, `"customer":{"name":"%s %s","email":"%s@%s.example","street":"%d %s","city":%q,"zip":"%05d"},"items":[`,
			word(), word(), word(), word(), r.IntN(200), word(), word(), r.IntN(1e5))
		for range 1 + r.IntN(3) {
			data = fmt.Appendf(data, `{"sku":"%08d","title":"%s %s","quantity":%d,"price":%.2f},`, r.IntN(1e8), word(), word(), 1+r.IntN(5), 300*r.Float64())
		}
		data = append(data[:len(data)-1], "]}\n"...)
	}
	return data[:length]
}
