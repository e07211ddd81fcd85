// Package bitrot damages the data directory of a node, as a bad disk or bad memory would.
//
// A node keeps recent writes in memory, and serves reads from its caches. After an orderly restart all its records are
// in tables, and none is cached.
package bitrot

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

// Value returns a value that depends only on its arguments. It cannot be compressed, so Flip can find it in a table.
func Value(key string, size int) []byte {
	var seed [32]byte
	copy(seed[:], key)
	value := make([]byte, size)
	_, _ = rand.NewChaCha8(seed).Read(value)
	return value
}

// Tables lists the files of a node's tables.
func Tables(dataDir string) []string {
	paths, _ := filepath.Glob(filepath.Join(dataDir, "state", "pebble", "*.sst")) // The pattern is valid.
	return paths
}

// Blobs lists the files with a node's large values.
func Blobs(dataDir string) []string {
	paths, _ := filepath.Glob(filepath.Join(dataDir, "state", "pebble", "*.blob")) // The pattern is valid.
	return paths
}

// Files lists a node's tables and blob files.
func Files(dataDir string) []string { return append(Tables(dataDir), Blobs(dataDir)...) }

// Bit is a bit in a file.
type Bit struct {
	Path   string
	Offset int64
	Mask   byte
}

// Flip changes the bit in place, so a process that has the file open sees it too.
func (b Bit) Flip() error {
	file, err := os.OpenFile(b.Path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	var content [1]byte
	if _, err = file.ReadAt(content[:], b.Offset); err == nil {
		_, err = file.WriteAt([]byte{content[0] ^ b.Mask}, b.Offset)
	}
	return errors.Join(err, file.Close())
}

// sampleBytes is how much of a long value Find searches for, because compression may split even a random value.
const sampleBytes = 16

// chunkBytes is how much of a file FindIn reads at a time.
const chunkBytes = 128 << 10

// Find returns one bit for each occurrence of a value in a node's tables and blob files. A long value must be random.
func Find(t testing.TB, dataDir string, value []byte) (bits []Bit) {
	t.Helper()
	for _, path := range Files(dataDir) {
		bits = append(bits, FindIn(t, path, value)...)
	}
	return bits
}

// FindIn is like Find for a single file. It returns nothing if a compaction has deleted the file.
func FindIn(t testing.TB, path string, value []byte) (bits []Bit) {
	t.Helper()
	if len(value) > 4*sampleBytes {
		// Pebble searches a damaged block for the flipped bit, so an early one saves time.
		value = value[2*sampleBytes:][:sampleBytes]
	}
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	// The chunks overlap, so that each occurrence is complete in exactly one of them.
	chunk := make([]byte, chunkBytes+len(value)-1)
	for offset := int64(0); err == nil; offset += chunkBytes {
		var n int
		if n, err = file.ReadAt(chunk, offset); err != nil && err != io.EOF {
			t.Fatal(err)
		}
		for _, rest, found := bytes.Cut(chunk[:n], value); found; _, rest, found = bytes.Cut(rest, value) {
			bits = append(bits, Bit{Path: path, Offset: offset + int64(n-len(rest)-len(value)), Mask: 1})
		}
	}
	return bits
}

// read returns the content of a file, or nil if a compaction has deleted it.
func read(t testing.TB, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	return content
}

// Flip makes a value unreadable, and with it the rest of its block. The node may be running.
func Flip(t testing.TB, dataDir string, value []byte) {
	t.Helper()
	bits := Find(t, dataDir, value)
	if len(bits) == 0 {
		t.Fatalf("no table in %s contains the value", dataDir)
	}
	for _, b := range bits {
		if err := b.Flip(); err != nil {
			t.Fatal(err)
		}
	}
}
