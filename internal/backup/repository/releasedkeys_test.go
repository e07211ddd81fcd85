package repository

import (
	"encoding/json"
	"os"
	"testing"
)

// TestReleasedKeys opens encrypted repositories of every release, each with the key file that created it. The binary of
// each release wrote the recorded files, with `flotilla backup create --key-file`. Never record them again: if this test
// fails, users have lost their backups.
func TestReleasedKeys(t *testing.T) {
	content, err := os.ReadFile("testdata/released-keys.json")
	if err != nil {
		t.Fatal(err)
	}
	var recorded []struct {
		Form         string
		KeyFile      []byte
		Repositories []struct {
			Release string
			// Format is the content of formatFile.
			Format string
			// Piece is the content of the encrypted file at Path.
			Piece []byte
			Path  string
		}
	}
	if err := json.Unmarshal(content, &recorded); err != nil || len(recorded) == 0 {
		t.Fatalf("%d key files, error %v", len(recorded), err)
	}
	for _, key := range recorded {
		for _, old := range key.Repositories {
			t.Run(key.Form+"/"+old.Release, func(t *testing.T) {
				m := newMemory()
				m.files[formatFile] = memoryFile{data: []byte(old.Format)}
				r, err := openIn(t.Context(), m, "memory", Options{Key: key.KeyFile}, false /* create */)
				if err != nil {
					t.Fatal(err)
				}
				defer r.Close()
				if _, err := r.keys.open(old.Path, old.Piece); err != nil {
					t.Errorf("decrypting %s: %v", old.Path, err)
				}
				if old.Release == firstRelease {
					return // It derived keys from the raw bytes of the file.
				}
				f, _ := parseFormat(r.formatText)
				if k, err := newKeys(key.KeyFile, f.Salt); err != nil || k.checkValue != f.Check {
					t.Errorf("a new repository gets another key from the same file (error %v)", err)
				}
			})
		}
	}
}
