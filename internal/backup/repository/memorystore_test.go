package repository

import (
	"bytes"
	"context"
	"errors"
	"io"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// memoryStore is an in-memory file store. Tests modify its files and its clock
// directly.
type memoryStore struct {
	mu    sync.Mutex
	files map[string]memoryFile
	now   time.Time
	// clock, if set, replaces the field now.
	clock func() time.Time
	// fail, if set, is called before a file is stored, and can return an error.
	fail func(path string) error
	// stuck delays each put until its caller has given up.
	stuck bool
}

type memoryFile struct {
	data     []byte
	modified time.Time
}

func newMemory() *memoryStore {
	return &memoryStore{files: make(map[string]memoryFile), now: time.Unix(1e9, 0)}
}

func (m *memoryStore) put(ctx context.Context, path string, data []byte, replace bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stuck {
		m.mu.Unlock()
		<-ctx.Done()
		m.mu.Lock()
	}
	if m.clock != nil {
		m.now = m.clock()
	}
	if m.fail != nil {
		if err := m.fail(path); err != nil {
			return err
		}
	}
	if _, found := m.files[path]; found && !replace {
		return ErrExists
	}
	m.files[path] = memoryFile{bytes.Clone(data), m.now}
	return ctx.Err()
}

func (m *memoryStore) get(_ context.Context, path string, limit int64) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f, found := m.files[path]
	if !found {
		return nil, ErrMissing
	}
	if int64(len(f.data)) > limit {
		return nil, ErrDamaged
	}
	return bytes.Clone(f.data), nil
}

func (m *memoryStore) list(_ context.Context, folder, after string) iter.Seq2[file, error] {
	return func(yield func(file, error) bool) {
		for _, path := range m.paths() {
			m.mu.Lock()
			f, found := m.files[path]
			m.mu.Unlock()
			inside := folder == "" || strings.HasPrefix(path, folder+"/")
			if found && inside && !yield(file{path, int64(len(f.data)), f.modified}, nil) {
				return
			}
		}
	}
}

func (m *memoryStore) remove(_ context.Context, path string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.files, path)
	return nil
}

func (m *memoryStore) confirm(string) error { return nil }

func (m *memoryStore) close() error { return nil }

func (m *memoryStore) paths() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Sorted(maps.Keys(m.files))
}

// advance moves the store's clock forward.
func (m *memoryStore) advance(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.now = m.now.Add(d)
}

func openMemory(t testing.TB, m *memoryStore, key []byte) *Repository {
	t.Helper()
	r, err := openIn(t.Context(), m, "memory", Options{Key: key}, true /* create */)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

var testKey = []byte("a key of at least thirty-two bytes")

// eachKey runs a test without and with encryption.
func eachKey(t *testing.T, test func(t *testing.T, key []byte)) {
	t.Run("plain", func(t *testing.T) { test(t, nil) })
	t.Run("encrypted", func(t *testing.T) { test(t, testKey) })
}

// sampleData returns bytes that can be compressed to about half.
func sampleData(seed uint64, n int) []byte {
	random := rand.New(rand.NewPCG(seed, 0))
	data := make([]byte, 0, n+8)
	for len(data) < n {
		data = append(data, "key:"...)
		data = append(data, byte(random.Uint32()), byte(random.Uint32()), byte(random.Uint32()), byte(random.Uint32()))
	}
	return data[:n]
}

func write(t testing.TB, r *Repository, data []byte) Stream {
	t.Helper()
	w := r.NewStream(t.Context())
	_, err := w.Write(data)
	s, errClose := w.Close()
	if err := errors.Join(err, errClose); err != nil {
		t.Fatal(err)
	}
	return s
}

func read(t testing.TB, r *Repository, s Stream) ([]byte, error) {
	t.Helper()
	reader := r.Read(t.Context(), s)
	data, err := io.ReadAll(reader)
	return data, errors.Join(err, reader.Close())
}

func wantContent(t testing.TB, r *Repository, s Stream, want []byte) {
	t.Helper()
	got, err := read(t, r, s)
	if err != nil || !bytes.Equal(got, want) {
		t.Fatalf("read %d bytes, want %d that are equal; error: %v", len(got), len(want), err)
	}
}

func mustLock(t testing.TB, r *Repository) (unlock func()) {
	t.Helper()
	unlock, err := r.Lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(unlock)
	return unlock
}

func save(t testing.TB, r *Repository, name string, record any) {
	t.Helper()
	if err := r.Save(t.Context(), name, record); err != nil {
		t.Fatal(err)
	}
}
