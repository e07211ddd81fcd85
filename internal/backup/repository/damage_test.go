package repository

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
)

// storeBackup stores two streams and a record that refers to them.
func storeBackup(t testing.TB, m *memoryStore, key []byte) (*Repository, backup, [2][]byte) {
	r := openMemory(t, m, key)
	data := [2][]byte{sampleData(1, 3000), sampleData(2, 5000)}
	b := backup{Streams: map[string]Stream{"a": write(t, r, data[0]), "b": write(t, r, data[1])}}
	save(t, r, "one", b)
	save(t, r, "two", backup{Note: "another one"})
	return r, b, data
}

// readBackup reads everything that storeBackup has stored, and returns the errors. It fails the test if wrong data
// is returned without an error.
func readBackup(t testing.TB, r *Repository, want backup, data [2][]byte) error {
	t.Helper()
	var one, two backup
	errs := []error{r.Load(t.Context(), "one", &one), r.Load(t.Context(), "two", &two)}
	isFirstWrong := errs[0] == nil && one.Streams["b"].Pieces[0] != want.Streams["b"].Pieces[0]
	isSecondWrong := errs[1] == nil && two.Note != "another one"
	if isFirstWrong || isSecondWrong {
		t.Fatalf("a wrong record was read: %+v, %+v", one, two)
	}
	for i, name := range []string{"a", "b"} {
		got, err := read(t, r, want.Streams[name])
		if err == nil && !bytes.Equal(got, data[i]) {
			t.Fatalf("a wrong stream was read: %d bytes, want %d", len(got), len(data[i]))
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func TestEachDamageIsFound(t *testing.T) {
	eachKey(t, func(t *testing.T, key []byte) {
		m := newMemory()
		r, b, data := storeBackup(t, m, key)
		if err := readBackup(t, r, b, data); err != nil {
			t.Fatal(err)
		}
		damages := map[string]func(path string, original []byte) []byte{
			"changed": func(_ string, original []byte) []byte { original[len(original)/2] ^= 1; return original },
			"cut":     func(_ string, original []byte) []byte { return original[:len(original)-1] },
			"empty":   func(string, []byte) []byte { return nil },
			"longer":  func(_ string, original []byte) []byte { return append(original, 0) },
			"swapped": func(path string, original []byte) []byte {
				for other, f := range m.files {
					if other != path && strings.HasPrefix(other, path[:6]) {
						return f.data
					}
				}
				return original
			},
		}
		damagedFiles := 0
		for path, f := range m.files {
			if path == formatFile {
				continue
			}
			damagedFiles++
			for name, damage := range damages {
				m.files[path] = memoryFile{data: damage(path, bytes.Clone(f.data))}
				if err := readBackup(t, r, b, data); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), path) {
					t.Errorf("%s is %s: error %v, want one that names it", path, name, err)
				}
			}
			delete(m.files, path)
			if err := readBackup(t, r, b, data); !errors.Is(err, ErrMissing) || !strings.Contains(err.Error(), path) {
				t.Errorf("%s is missing: error %v, want one that names it", path, err)
			}
			m.files[path] = f
		}
		if damagedFiles != 4 {
			t.Errorf("damaged %d files, want 2 pieces and 2 records", damagedFiles)
		}
	})
}

func TestVerifyReportsWhichBackupsAreIntact(t *testing.T) {
	eachKey(t, func(t *testing.T, key []byte) {
		m := newMemory()
		r := openMemory(t, m, key)
		unlock := mustLock(t, r)
		shared, unshared := write(t, r, sampleData(1, 1000)), write(t, r, sampleData(2, 1000))
		save(t, r, "both", []Stream{shared, unshared})
		save(t, r, "shared", []Stream{shared})
		save(t, r, "damaged", []Stream{shared})
		unlock()
		m.files["records/damaged"] = memoryFile{}
		verify := func() map[string]string {
			got := make(map[string]string)
			for name, err := range r.Verify(t.Context(), nil, "both", "damaged", "missing", "shared") {
				got[name] = fmt.Sprint(err)
			}
			return got
		}
		want := map[string]string{
			"both":    "<nil>",
			"damaged": "memory/records/damaged: damaged",
			"missing": "memory/records/missing: missing",
			"shared":  "<nil>",
		}
		if got := verify(); !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		delete(m.files, unshared.Pieces[0])
		want["both"] = "memory/" + unshared.Pieces[0] + ": missing"
		if got := verify(); !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		m.files[shared.Pieces[0]] = memoryFile{data: []byte("x")}
		want["shared"] = "memory/" + shared.Pieces[0] + ": damaged"
		if got := verify(); got["shared"] != want["shared"] || !strings.Contains(got["both"], want["both"]) || !strings.Contains(got["both"], want["shared"]) {
			t.Errorf("got %v, want %v, and both errors", got, want)
		}
	})
}

func TestADamagedFormatIsRefused(t *testing.T) {
	m := newMemory()
	openMemory(t, m, testKey)
	original := m.files[formatFile]
	for i := range original.data {
		damaged := bytes.Clone(original.data)
		damaged[i] ^= 1
		m.files[formatFile] = memoryFile{data: damaged}
		if _, err := openIn(t.Context(), m, "memory", Options{Key: testKey}, true /* create */); err == nil {
			t.Fatalf("byte %d changed, but the repository opened without an error", i)
		}
		if !bytes.Equal(m.files[formatFile].data, damaged) {
			t.Fatal("the file was replaced")
		}
	}
}

func TestAStreamIsAsLongAsItsRecordSays(t *testing.T) {
	r := openMemory(t, newMemory(), nil)
	s := write(t, r, sampleData(1, 1000))
	s.Bytes++
	if _, err := read(t, r, s); !errors.Is(err, ErrDamaged) {
		t.Errorf("reading a stream that is shorter than its record says returned %v, want ErrDamaged", err)
	}
	s = Stream{Pieces: []string{"../../etc/passwd"}}
	if _, err := read(t, r, s); !errors.Is(err, ErrDamaged) {
		t.Errorf("reading a piece outside the repository returned %v, want ErrDamaged", err)
	}
}

// FuzzDamage overwrites the end of a file. Each read must return either the stored data or an error.
func FuzzDamage(f *testing.F) {
	f.Add(uint8(0), uint16(3), []byte("x"))
	f.Add(uint8(1), uint16(0), []byte("{}\n"))
	f.Add(uint8(2), uint16(9), []byte("\x28\xb5\x2f\xfd\x00\x00\x01\x00\x00"))
	m := newMemory()
	r, b, data := storeBackup(f, m, nil)
	encryptedStore := newMemory()
	encryptedRepo, encryptedBackup, _ := storeBackup(f, encryptedStore, testKey)
	paths, encryptedPaths := m.paths(), encryptedStore.paths()
	f.Fuzz(func(t *testing.T, fileIndex uint8, offset uint16, tail []byte) {
		replace := func(m *memoryStore, paths []string, r *Repository, b backup) {
			path := paths[int(fileIndex)%len(paths)]
			original := m.files[path]
			defer func() { m.files[path] = original }()
			start := int(offset) % (len(original.data) + 1)
			m.files[path] = memoryFile{data: append(bytes.Clone(original.data[:start]), tail...)}
			_ = readBackup(t, r, b, data)
			_, _ = openIn(t.Context(), m, "memory", Options{Key: testKey}, false /* create */)
			_, _ = openIn(t.Context(), m, "memory", Options{}, false /* create */)
		}
		replace(m, paths, r, b)
		replace(encryptedStore, encryptedPaths, encryptedRepo, encryptedBackup)
	})
}

// TestADamagedPieceIsNotReused checks that the next backup stores a damaged piece again, which also repairs
// the earlier backup.
func TestADamagedPieceIsNotReused(t *testing.T) {
	eachKey(t, func(t *testing.T, key []byte) {
		m, data := newMemory(), sampleData(1, 1000)
		r := openMemory(t, m, key)
		unlock := mustLock(t, r)
		earlier := write(t, r, data)
		unlock()
		m.files[earlier.Pieces[0]].data[100] ^= 1
		mustLock(t, r)
		wantContent(t, r, write(t, r, data), data)
		wantContent(t, r, earlier, data)
	})
}
