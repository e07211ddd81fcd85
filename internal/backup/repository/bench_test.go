//go:build unix

package repository

import (
	"fmt"
	"io"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"
)

// BenchmarkStore, BenchmarkStoreAgain and BenchmarkRead report CPU seconds per GB of stream data, for
// a repository in a directory. In BenchmarkStoreAgain, the repository already has all pieces.
func BenchmarkStore(b *testing.B) {
	benchmark(b, func(r *Repository, data []byte) func() {
		return func() { write(b, r, data) }
	})
}

func BenchmarkStoreAgain(b *testing.B) {
	benchmark(b, func(r *Repository, data []byte) func() {
		mustLock(b, r)
		write(b, r, data)
		return func() { write(b, r, data) }
	})
}

func BenchmarkRead(b *testing.B) {
	benchmark(b, func(r *Repository, data []byte) func() {
		s := write(b, r, data)
		return func() {
			stream := r.Read(b.Context(), s)
			defer stream.Close()
			if n, err := io.Copy(io.Discard, stream); err != nil || n != int64(len(data)) {
				b.Fatalf("read %d bytes with the error %v, want %d", n, err, len(data))
			}
		}
	})
}

func BenchmarkSplit(b *testing.B) {
	data := sampleData(1, 64<<20)
	b.SetBytes(int64(len(data)))
	for b.Loop() {
		splitAll(data, len(data))
	}
}

func benchmark(b *testing.B, prepare func(*Repository, []byte) func()) {
	for name, key := range map[string][]byte{"plain": nil, "encrypted": testKey} {
		b.Run(name, func(b *testing.B) {
			r, err := Create(b.Context(), b.TempDir(), Options{Key: key})
			if err != nil {
				b.Fatal(err)
			}
			defer r.Close()
			data := keyValueData(256 << 20)
			b.SetBytes(int64(len(data)))
			run := prepare(r, data)
			cpuBefore := cpuTime()
			for b.Loop() {
				run()
			}
			b.ReportMetric((cpuTime()-cpuBefore).Seconds()/float64(b.N)/float64(len(data))*1e9, "cpu-s/GB")
		})
	}
}

// keyValueData returns n bytes of keys and values. Each value is a JSON-like text with 128 random bytes in it.
func keyValueData(n int) []byte {
	random := rand.NewChaCha8([32]byte{})
	data, value := make([]byte, 0, n+512), make([]byte, 128)
	for i := 0; len(data) < n; i++ {
		_, _ = random.Read(value)
		data = fmt.Appendf(data, `user:%010d{"name":"user %d","visits":%d,"token":"`, i, i, i%97)
		data = append(data, value...)
		data = append(data, `","groups":["readers","writers"],"active":true}`...)
	}
	return data[:n]
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
