package repository

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/textfile/saved"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// backup is an example of a caller's record type.
type backup struct {
	Note    string            `json:"note"`
	Streams map[string]Stream `json:"streams"`
}

func TestWhatIsStoredCanBeRead(t *testing.T) {
	eachKey(t, func(t *testing.T, key []byte) {
		dir := filepath.Join(t.TempDir(), "new", "backups")
		r, err := Create(t.Context(), dir, Options{Key: key})
		if err != nil {
			t.Fatal(err)
		}
		mustLock(t, r)
		want := backup{Note: "first", Streams: make(map[string]Stream)}
		sizes := map[string]int{"empty": 0, "byte": 1, "small": 1000, "large": 10<<20 + 7}
		for name, size := range sizes {
			want.Streams[name] = write(t, r, sampleData(1, size))
		}
		save(t, r, "one", want)

		r, err = Open(t.Context(), "file:"+dir, Options{Key: key})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		var got backup
		if err := r.Load(t.Context(), "one", &got); err != nil {
			t.Fatal(err)
		}
		for name, size := range sizes {
			wantContent(t, r, got.Streams[name], sampleData(1, size))
		}
		if names, err := r.Names(t.Context()); err != nil || !slices.Equal(names, []string{"one"}) {
			t.Errorf("got the records %q and the error %v, want only the record one", names, err)
		}
		info, err := os.Stat(filepath.Join(dir, "records", "one"))
		if err != nil || info.Mode().Perm() != privateFile {
			t.Errorf("others can read the record: %v, %v", info.Mode(), err)
		}
	})
}

func TestTheNextBackupStoresOnlyWhatIsNew(t *testing.T) {
	eachKey(t, func(t *testing.T, key []byte) {
		r := openMemory(t, newMemory(), key)
		unlock := mustLock(t, r)
		data := sampleData(1, 24<<20)
		save(t, r, "one", write(t, r, data))
		unlock()
		_, firstBytes, _ := r.Stats()

		mustLock(t, r)
		changed := slices.Insert(slices.Clone(data), len(data)/2, []byte("something new")...)
		s := write(t, r, changed)
		_, totalBytes, _ := r.Stats()
		if firstBytes != int64(len(data)) || totalBytes == firstBytes || totalBytes-firstBytes > 2*pieceBytesMax {
			t.Errorf("the first backup stored %d bytes, and the second %d; want all data, and then only the pieces around 13 new bytes", firstBytes, totalBytes-firstBytes)
		}
		wantContent(t, r, s, changed)
	})
}

// TestAPieceThatCouldNotBeStored checks that a later stream stores a piece again if the first attempt has failed.
func TestAPieceThatCouldNotBeStored(t *testing.T) {
	m := newMemory()
	r := openMemory(t, m, nil)
	mustLock(t, r)
	data := sampleData(1, 1000)
	m.fail = func(string) error { return errors.New("no room") }
	w := r.NewStream(t.Context())
	_, _ = w.Write(data)
	if _, err := w.Close(); err == nil || !strings.Contains(err.Error(), "no room") {
		t.Errorf("Close returned %v, want the error of the store", err)
	}
	// A bucket is trusted to have the pieces that claim reports, so they are not read back.
	if _, exists := r.claim(piecesFolder, r.keys.name(data), "", false /* unshared */); exists {
		t.Error("the piece counts as stored")
	}
	m.fail = nil
	wantContent(t, r, write(t, r, data), data)
}

func TestPiecesAreNamedInListsIfTheyAreMany(t *testing.T) {
	m := newMemory()
	r := openMemory(t, m, nil)
	mustLock(t, r)
	piece := bytes.Repeat([]byte("x"), 100)
	w := r.NewStream(t.Context())
	for range recordPiecesMax + 1 {
		w.piece = append(r.buffer(), piece...)
		if err := w.endPiece(); err != nil {
			t.Fatal(err)
		}
	}
	s, err := w.Close()
	if err != nil || len(s.Pieces) != 0 || len(s.Lists) != 1 {
		t.Fatalf("Close returned %+v and the error %v, want one list and no pieces", s, err)
	}
	want := bytes.Repeat(piece, recordPiecesMax+1)
	wantContent(t, r, s, want)
	save(t, r, "long", s)
	r = openMemory(t, m, nil)
	m.advance(2 * sweepAfter)
	if _, err := r.Sweep(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantContent(t, r, s, want)
}

func TestKeys(t *testing.T) {
	for name, test := range map[string]struct {
		createKey, openKey []byte
		want               string
	}{
		"another key": {testKey, bytes.Repeat([]byte("k"), 32), "another one"},
		"no key":      {testKey, nil, "no key was given"},
		"short key":   {testKey, []byte("password"), "at least 32"},
		"not needed":  {nil, testKey, "not encrypted"},
		"newline":     {testKey, append(slices.Clone(testKey), '\n'), ""},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMemory()
			openMemory(t, m, test.createKey)
			_, err := openIn(t.Context(), m, "memory", Options{Key: test.openKey}, true /* create */)
			isOtherError := err != nil && !strings.Contains(err.Error(), test.want)
			if (err == nil) != (test.want == "") || isOtherError {
				t.Errorf("error %v, want %q", err, test.want)
			}
		})
	}
}

// TestKeyFilesSavedInOtherWays checks that a key still works after a user has retyped it or saved it with another
// editor.
func TestKeyFilesSavedInOtherWays(t *testing.T) {
	keyFiles := saved.SecretVariants("dGhpcyBpcyBhIGtleSBvZiB0aGlydHktdHdvIGJ5\ndGVzLCBvciBtb3Jl\n")
	for createForm, key := range keyFiles {
		m := newMemory()
		openMemory(t, m, key)
		for openForm, key := range keyFiles {
			if _, err := openIn(t.Context(), m, "memory", Options{Key: key}, false /* create */); err != nil {
				t.Errorf("created with the key file in the form %s, opened with the form %s: %v", createForm, openForm, err)
			}
		}
	}
}

// TestKeysOfRelease0_2 opens repositories of release 0.2.0, which used the raw bytes of the key file without
// trailing newlines.
func TestKeysOfRelease0_2(t *testing.T) {
	keyFiles := saved.SecretVariants("dGhpcyBpcyBhIGtleSBvZiB0aGlydHktdHdvIGJ5dGVz\n")
	keyFiles["random"] = []byte("\xff\xfe\x01\x00 0123456789 0123456789 012\r\n")
	expectOpens := func(createForm, openForm string) {
		old, err := deriveKeys(strings.TrimRight(string(keyFiles[createForm]), "\r\n"), "salt")
		if err != nil {
			t.Fatal(err)
		}
		f := format{Format: formatName, Version: formatVersion, Release: firstRelease, Salt: "salt", Check: old.checkValue}
		if _, err := (&Repository{}).checkKey(f, keyFiles[openForm]); err != nil {
			t.Errorf("made with the file %q, opened with %q: %v", createForm, openForm, err)
		}
	}
	for form := range keyFiles {
		expectOpens(form, form)
	}
	for _, form := range []string{"Windows", "Notepad", "PowerShell", "with a blank at the end"} {
		// The user has since saved the file as plain text.
		expectOpens(form, "plain")
	}
}

func TestAShortKeyInUTF16IsRefused(t *testing.T) {
	password := saved.SecretVariants("a password on Windows")["PowerShell"]
	if _, err := openIn(t.Context(), newMemory(), "memory", Options{Key: password}, true /* create */); err == nil || !strings.Contains(err.Error(), "has 21 bytes, want at least 32") {
		t.Errorf("a short password in a file of %d bytes: got %v, want an error that counts only the visible text", len(password), err)
	}
}

func TestNothingIsLegibleWithoutTheKey(t *testing.T) {
	m := newMemory()
	r := openMemory(t, m, testKey)
	mustLock(t, r)
	save(t, r, "one", backup{Note: "a secret", Streams: map[string]Stream{"s": write(t, r, []byte("a secret"))}})
	plain := openMemory(t, newMemory(), nil)
	mustLock(t, plain)
	name := write(t, plain, []byte("a secret")).Pieces[0]
	for path, f := range m.files {
		if bytes.Contains(f.data, []byte("secret")) || path == name {
			t.Errorf("%s reveals what is stored", path)
		}
	}
}

func TestANewerVersionIsRefused(t *testing.T) {
	dir := t.TempDir()
	text := `{"format":"flotilla backup","version":2,"release":"0.9.0","more":{}}` + "\nsomething else"
	if err := os.WriteFile(filepath.Join(dir, formatFile), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, open := range []func() (*Repository, error){
		func() (*Repository, error) { return Open(t.Context(), dir, Options{}) },
		func() (*Repository, error) { return Create(t.Context(), dir, Options{Key: testKey}) },
	} {
		_, err := open()
		versionErr := (*disk.FormatError)(nil)
		if !errors.As(err, &versionErr) || !strings.Contains(err.Error(), dir) || !strings.Contains(err.Error(), "0.9.0") {
			t.Errorf("error %v, want one that names the directory and the release", err)
		}
	}
}

func TestOtherFilesAreLeftAlone(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"photos/cat.jpg", "incomplete/mine", "incomplete/0123456789abcdef0123456789abcdef"} {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	before := listTree(t, dir)
	for _, name := range []string{"incomplete/mine", "photos/cat.jpg"} {
		if _, err := Create(t.Context(), dir, Options{}); !errors.Is(err, ErrNoRepository) || !strings.Contains(err.Error(), name) {
			t.Errorf("error %v, want one that names %s", err, name)
		}
		if after := listTree(t, dir); !slices.Equal(before, after) {
			t.Errorf("the files changed from %q to %q", before, after)
		}
		if err := os.Remove(filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
		before = listTree(t, dir)
	}
	// The only remaining file is a leftover of a killed process.
	r, err := Create(t.Context(), dir, Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
}

func TestDestinations(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for dest, want := range map[string]string{
		"":                        "empty",
		filepath.Join(dir, "new"): "no such directory",
		dir:                       "there are no backups",
		file:                      "not a directory",
		"gs://bucket":             "want a directory or s3://",
		"file://host/dir":         "want file:///",
	} {
		if _, err := Open(t.Context(), dest, Options{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("open %q: error %v, want %q", dest, err, want)
		}
	}
	if _, err := Create(t.Context(), filepath.Join(file, "below"), Options{}); err == nil {
		t.Error("Create succeeded below a regular file, want an error")
	}
}

func listTree(t *testing.T, dir string) (names []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		names = append(names, path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// TestID checks that each repository has its own ID, which does not change with the owner.
func TestID(t *testing.T) {
	ids := make(map[string]bool)
	for range 2 {
		dir := t.TempDir()
		r, err := Create(t.Context(), dir, Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		if location, err := LocationName("file://" + dir); err != nil || location != r.String() {
			t.Errorf("the location's name is %q (error: %v), want %v", location, err, r)
		}
		for i, owner := range []string{"", "a", "b"} {
			// The last argument is the previous owner.
			if err := r.Claim(t.Context(), owner, []string{"", "", "a"}[i]); err != nil {
				t.Fatal(err)
			}
			id, err := r.ID(t.Context())
			if err != nil || (id == "") != (owner == "") {
				t.Errorf("with the owner %q, the ID is %q (error: %v); want an ID exactly if there is an owner", owner, id, err)
			}
			ids[id] = true
		}
	}
	// The third ID is the empty one of an unclaimed repository.
	if len(ids) != 3 {
		t.Errorf("the IDs are %v, want the empty one and one for each repository", ids)
	}
}
