package compression

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"

	"github.com/klauspost/compress/s2"
	"google.golang.org/grpc/mem"

	"github.com/flotilla-kv/flotilla/internal/testkit/sample"
)

func newCompressor(t testing.TB) *Compressor {
	c, err := New()
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// inPieces splits a message, as gRPC may.
func inPieces(data []byte) mem.BufferSlice {
	return mem.BufferSlice{mem.SliceBuffer(nil), mem.SliceBuffer(data[:len(data)/2]), mem.SliceBuffer(data[len(data)/2:])}
}

// roundTrip returns how many bytes would be sent for a message, and checks that they expand to it.
func roundTrip(t *testing.T, c *Compressor, data []byte) int {
	compressed, ok := c.Compress(inPieces(data))
	if !ok {
		return len(data)
	}
	defer compressed.Free()
	received := inPieces(compressed.Materialize())
	expanded, err := c.Expand(received)
	defer expanded.Free()
	if err != nil || !IsCompressed(received) || !bytes.Equal(expanded.Materialize(), data) {
		t.Errorf("a message of %d bytes came back different, with %d bytes and the error %v", len(data), expanded.Len(), err)
	}
	return received.Len()
}

func TestWhatShrinks(t *testing.T) {
	c := newCompressor(t)
	for name, test := range map[string]struct {
		data       []byte
		percentMax int
	}{
		"too small":          {make([]byte, messageBytesMin-1), 100},
		"smallest":           {make([]byte, messageBytesMin), 2},
		"largest":            {make([]byte, messageBytesMax), 1},
		"too large":          {make([]byte, messageBytesMax+1), 100},
		"JSON":               {sample.JSON(1, 10_000), 45},
		"a block and a byte": {sample.JSON(1, blockBytes+1), 45},
		"noise":              {sample.Noise(1, 300_000), 100},
		"mostly noise":       {append(make([]byte, 3000), sample.Noise(1, 97_000)...), 100},
		"JSON after noise":   {append(sample.Noise(1, blockBytes), sample.JSON(1, blockBytes)...), 75},
	} {
		sent := roundTrip(t, c, test.data)
		isOriginal, wantOriginal := sent == len(test.data), test.percentMax == 100
		if sent*100 > len(test.data)*test.percentMax || isOriginal != wantOriginal {
			t.Errorf("%s: %d bytes became %d, want %d %%", name, len(test.data), sent, test.percentMax)
		}
	}
}

func messageOf(length uint32, blocks ...[]byte) []byte {
	message := binary.BigEndian.AppendUint32([]byte{marker}, length)
	for _, block := range blocks {
		message = append(binary.BigEndian.AppendUint32(message, uint32(len(block))), block...)
	}
	return message
}

func badMessages(c *Compressor) map[string][]byte {
	zeros := func(length int) []byte { return c.encoder.EncodeAll(make([]byte, length), nil) }
	fullBlock := zeros(blockBytes)
	damaged := c.encoder.EncodeAll(append(sample.Noise(1, 1000), make([]byte, 3000)...), nil)
	damaged[500]++
	return map[string][]byte{
		"no length":             {marker, 0},
		"4 GiB":                 messageOf(1<<32 - 1),
		"one block too many":    messageOf(messageBytesMax+blockBytes, slices.Repeat([][]byte{fullBlock}, messageBytesMax/blockBytes+1)...),
		"a missing block":       messageOf(2*blockBytes, fullBlock),
		"a further block":       messageOf(blockBytes, fullBlock, fullBlock),
		"an empty block":        messageOf(4000, nil),
		"a cut block":           messageOf(blockBytes, fullBlock)[:12],
		"a short block":         messageOf(4000, zeros(3999)),
		"a long block":          messageOf(4000, zeros(4001)),
		"a block of 8 MiB":      messageOf(blockBytes, zeros(8<<20)),
		"a block of 500 frames": messageOf(blockBytes, bytes.Repeat(fullBlock, 500)),
		"a changed byte":        messageOf(4000, damaged),
	}
}

func memoryStats() (stats runtime.MemStats) {
	runtime.GC()
	runtime.GC() // This empties the pools.
	runtime.ReadMemStats(&stats)
	return stats
}

func TestBadMessagesAreRefusedCheaply(t *testing.T) {
	c := newCompressor(t)
	for name, message := range badMessages(c) {
		before := memoryStats().TotalAlloc
		_, err := c.Expand(inPieces(message))
		if allocated := memoryStats().TotalAlloc - before; err == nil || allocated > 2<<20 {
			t.Errorf("%s: got the error %v after allocating %d bytes", name, err, allocated)
		}
	}
}

func TestPeersShareTheCoders(t *testing.T) {
	data := sample.JSON(1, blockBytes)
	before := int64(memoryStats().HeapAlloc)
	c := newCompressor(t)
	var peers sync.WaitGroup
	for range 200 {
		peers.Go(func() { roundTrip(t, c, data) })
	}
	peers.Wait()
	kept := int64(memoryStats().HeapAlloc) - before
	t.Logf("the compressor keeps %d KiB", kept>>10)
	if kept > 16<<20 {
		t.Error("want at most 16 MiB")
	}
	runtime.KeepAlive(c)
}

func FuzzExpand(f *testing.F) {
	c := newCompressor(f)
	for _, message := range badMessages(c) {
		f.Add(message)
	}
	f.Add(messageOf(3, []byte("abc")))
	f.Add(messageOf(900, c.encoder.EncodeAll(sample.JSON(1, 900), nil)))
	f.Fuzz(func(t *testing.T, data []byte) {
		expanded, err := c.Expand(inPieces(data))
		defer expanded.Free()
		if err == nil && (expanded.Len() > messageBytesMax || expanded.Len() != int(binary.BigEndian.Uint32(data[1:]))) {
			t.Errorf("the message has expanded to %d bytes", expanded.Len())
		}
		roundTrip(t, c, data)
	})
}

// BenchmarkCompression also measures S2, the faster alternative. The metric "left" is the share of the bytes that is sent.
func BenchmarkCompression(b *testing.B) {
	c := newCompressor(b)
	for _, length := range []int{10_000, 512 << 10} {
		json := sample.JSON(1, length)
		measure := func(name string, run func() (sent int)) {
			b.Run(fmt.Sprint(name, "/", length), func(b *testing.B) {
				b.SetBytes(int64(length))
				for b.Loop() {
					run()
				}
				b.ReportMetric(float64(run())/float64(length), "left")
			})
		}
		for name, data := range map[string][]byte{"JSON": json, "noise": sample.Noise(1, length)} {
			measure(name, func() int {
				if compressed, ok := c.Compress(mem.BufferSlice{mem.SliceBuffer(data)}); ok {
					defer compressed.Free()
					return compressed.Len()
				}
				return length
			})
		}
		compressed, _ := c.Compress(inPieces(json))
		measure("expand", func() int {
			expanded, _ := c.Expand(compressed)
			expanded.Free()
			return compressed.Len()
		})
		scratch := make([]byte, s2.MaxEncodedLen(length))
		//lint:ignore SA1019 The design decision on compression compares with this format.
		measure("S2", func() int { return len(s2.Encode(scratch, json)) })
	}
}
