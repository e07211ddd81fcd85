package repository

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
)

// recordBytesMax limits a record. Records stay small, because the pieces of a long stream are listed in separate files.
const recordBytesMax = 64 << 20

const recordsFolder = "records"

// namePattern matches the names that are valid in every file system and bucket.
var namePattern = regexp.MustCompile(`^[0-9A-Za-z_][0-9A-Za-z_.-]{0,127}$`)

// Save stores a record as JSON, atomically and durably. From then on its streams form a backup. It returns ErrExists if
// the name is taken, and ErrInUse if the lock was lost since the streams were written.
func (r *Repository) Save(ctx context.Context, name string, record any) error {
	if !namePattern.MatchString(name) {
		return fmt.Errorf("name of a backup %.140q: want 1 to 128 letters, digits, '.', '_' and '-'", name)
	}
	if err := r.checkLocksHeld(); err != nil {
		return err
	}
	file := path.Join(recordsFolder, name)
	text, err := encodeText(file, record)
	if err != nil {
		return err
	}
	if len(text) > recordBytesMax {
		return r.fileError(file, fmt.Errorf("the record has %d bytes, at most %d are possible", len(text), recordBytesMax))
	}
	data := r.keys.seal(file, text)
	err = r.putLocked(ctx, file, data, false /* replace */)
	if errors.Is(err, ErrExists) && r.hasContent(ctx, file, data) {
		// An earlier attempt stored the record, but its response was lost.
		return nil
	}
	if err != nil {
		return r.fileError(file, err)
	}
	return nil
}

// hasContent reports whether a file has this content.
func (r *Repository) hasContent(ctx context.Context, file string, data []byte) bool {
	content, err := r.files.get(ctx, file, int64(len(data)))
	return err == nil && bytes.Equal(content, data)
}

// Names returns the names of all records in ascending order.
func (r *Repository) Names(ctx context.Context) ([]string, error) { return r.NamesAfter(ctx, "") }

// NamesAfter is like Names, but returns only the names that sort after the given one, and so is cheaper.
func (r *Repository) NamesAfter(ctx context.Context, after string) ([]string, error) {
	var names []string
	afterPath := ""
	if after != "" {
		afterPath = recordsFolder + "/" + after
	}
	for f, err := range r.files.list(ctx, recordsFolder, afterPath) {
		if err != nil {
			return nil, r.fileError(recordsFolder, err)
		}
		if dir, name := path.Split(f.path); dir == recordsFolder+"/" && name > after && namePattern.MatchString(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}

// Load reads a record. It returns ErrMissing if there is none of this name.
func (r *Repository) Load(ctx context.Context, name string, record any) error {
	text, err := r.readRecord(ctx, name)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(firstLine(text), record); err != nil {
		return r.fileError(path.Join(recordsFolder, name), err)
	}
	return nil
}

// readRecord reads and verifies the file of a record.
func (r *Repository) readRecord(ctx context.Context, name string) ([]byte, error) {
	if !namePattern.MatchString(name) {
		return nil, fmt.Errorf("%s: backup %.140q: %w", r.dest, name, ErrMissing)
	}
	return r.readText(ctx, path.Join(recordsFolder, name))
}

// readText reads, decrypts and verifies a file in the format of encodeText.
func (r *Repository) readText(ctx context.Context, file string) ([]byte, error) {
	text, err := r.files.get(ctx, file, recordBytesMax+sealBytes)
	if err == nil {
		text, err = r.keys.open(file, text)
	}
	if err == nil && !isIntact(file, text) {
		err = ErrDamaged
	}
	if err != nil {
		return nil, r.fileError(file, err)
	}
	return text, nil
}

// Delete deletes records, and ignores those that do not exist. A later Sweep frees the space of their pieces.
func (r *Repository) Delete(ctx context.Context, names ...string) error {
	for _, name := range names {
		file := path.Join(recordsFolder, name)
		if !namePattern.MatchString(name) {
			// No such record can exist, because Save refuses the name.
			continue
		}
		if err := r.files.remove(ctx, file); err != nil {
			return r.fileError(file, err)
		}
	}
	return nil
}

// encodeText returns the content of a file with a value in JSON; see the package's documentation.
func encodeText(file string, value any) ([]byte, error) {
	line, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	sum := textSum(file, line)
	return append(append(append(line, '\n'), sum...), '\n'), nil
}

func decodeText(file string, text []byte, value any) error {
	if !isIntact(file, text) || json.Unmarshal(firstLine(text), value) != nil {
		return ErrDamaged
	}
	return nil
}

func isIntact(file string, text []byte) bool {
	line, sum, _ := bytes.Cut(text, []byte("\n"))
	return string(sum) == textSum(file, line)+"\n"
}

func firstLine(text []byte) []byte {
	line, _, _ := bytes.Cut(text, []byte("\n"))
	return line
}

func textSum(file string, line []byte) string {
	hash := sha256.New()
	hash.Write([]byte(file + "\n"))
	hash.Write(line)
	return hex.EncodeToString(hash.Sum(nil))
}
