package repository

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/klauspost/compress/zstd"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
)

// Options say how a repository is opened.
type Options struct {
	// Key encrypts all that a new repository stores; an existing one needs the same key again. It
	// has at least 32 random bytes, as the content of a key file. nil: not encrypted.
	Key []byte
}

// storing is how many pieces are compressed and stored at once. It hides the time that a bucket
// takes to answer. Each needs up to 16 MiB.
const storing = 8

// Repository is a place with backups. It is safe for concurrent use.
type Repository struct {
	dest  string // for messages
	files files
	keys  keys
	gear  *[256]uint64
	zip   *zstd.Encoder
	unzip *zstd.Decoder

	slots   chan struct{} // one for each piece that is being stored
	buffers chan []byte   // memory of pieces, to be used again

	mu        sync.Mutex            // guards what follows; see index.go
	locks     map[string]*lock      // that this Repository holds, by purpose
	known     map[string]pieceState // pieces; nil without the lock for backups
	reuse     bool                  // whether streams may use those again that are there
	confirmed map[string]bool       // folders of such pieces that were synced since the lock was taken

	read, added, stored atomic.Int64
}

// Open opens the repository at dest: a directory, file:///DIRECTORY, or s3://BUCKET/PREFIX. It
// returns ErrNoRepository, ErrKey, or a *disk.FormatError if a newer version has written it.
func Open(ctx context.Context, dest string, o Options) (*Repository, error) {
	return open(ctx, dest, o, false)
}

// Create opens the repository at dest. If there is none, it begins one in an empty place. It creates
// a missing directory, but no bucket.
func Create(ctx context.Context, dest string, o Options) (*Repository, error) {
	return open(ctx, dest, o, true)
}

func open(ctx context.Context, dest string, o Options, create bool) (*Repository, error) {
	files, dest, err := openFiles(dest, create)
	if err != nil {
		return nil, err
	}
	r, err := openIn(ctx, files, dest, o, create)
	if err != nil {
		return nil, errors.Join(err, files.close())
	}
	return r, nil
}

func openIn(ctx context.Context, files files, dest string, o Options, create bool) (r *Repository, err error) {
	r = &Repository{dest: dest, files: files, locks: make(map[string]*lock),
		slots: make(chan struct{}, storing), buffers: make(chan []byte, 2*storing)}
	r.keys, err = r.readFormat(ctx, o.Key)
	if create && errors.Is(err, ErrNoRepository) {
		r.keys, err = r.createOrJoin(ctx, o.Key)
	}
	if err != nil {
		return nil, err
	}
	return r, r.prepare()
}

func (r *Repository) prepare() (err error) {
	r.gear = r.keys.gear()
	r.zip, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false))
	if err != nil {
		return err
	}
	r.unzip, err = zstd.NewReader(nil, zstd.WithDecoderMaxMemory(pieceBytesMax))
	return err
}

// String returns the place: the absolute path of a directory, or s3://BUCKET/PREFIX.
func (r *Repository) String() string {
	if strings.Contains(r.dest, "://") {
		return r.dest
	}
	return fullPath(r.dest)
}

func fullPath(dir string) string {
	if full, err := filepath.Abs(dir); err == nil {
		return full
	}
	return dir
}

// Close frees what the repository uses. Streams and locks must be closed before.
func (r *Repository) Close() error {
	r.unzip.Close()
	return r.files.close()
}

// Stats returns how many bytes streams were given, how many of them had not been stored before, and
// how many were written for them.
func (r *Repository) Stats() (read, added, stored int64) {
	return r.read.Load(), r.added.Load(), r.stored.Load()
}

// Risks returns what the rules of a bucket will do to the backups, one sentence each, as far as the server tells.
func (r *Repository) Risks(ctx context.Context) []string {
	if b, is := r.files.(*bucket); is {
		return b.risks(ctx)
	}
	return nil
}

// failed adds the file to an error.
func (r *Repository) failed(path string, err error) error {
	return fmt.Errorf("%s/%s: %w", r.dest, path, err)
}

const (
	formatFile    = "flotilla-backup.json"
	formatName    = "flotilla backup"
	formatVersion = 1
)

// format is the content of formatFile. Future versions keep the first three fields.
type format struct {
	Format  string `json:"format"`
	Version int    `json:"version"`
	Release string `json:"release"`         // the first release that reads this version
	Salt    string `json:"salt,omitempty"`  // of the keys; empty: not encrypted
	Check   string `json:"check,omitempty"` // see keys
}

// firstRelease is the first release that reads formatVersion.
const firstRelease = "0.2.0"

// readFormat checks that this version and the user's key can read the repository.
func (r *Repository) readFormat(ctx context.Context, key []byte) (keys, error) {
	text, err := r.files.get(ctx, formatFile, recordBytesMax)
	if errors.Is(err, ErrMissing) {
		return keys{}, fmt.Errorf("%s: %w", r.dest, ErrNoRepository)
	}
	if err != nil {
		return keys{}, r.failed(formatFile, err)
	}
	f, err := parseFormat(text)
	if newer := (*disk.FormatError)(nil); errors.As(err, &newer) {
		newer.Dir = r.dest
		return keys{}, newer
	}
	if err != nil {
		return keys{}, r.failed(formatFile, err)
	}
	return r.checkKey(f, key)
}

var releasePattern = regexp.MustCompile(`^[0-9A-Za-z.+-]{1,32}$`)

func parseFormat(text []byte) (f format, err error) {
	// A newer version may write something else after the first line.
	if json.Unmarshal(firstLine(text), &f) == nil && f.Format == formatName && f.Version > formatVersion {
		if !releasePattern.MatchString(f.Release) {
			f.Release = ""
		}
		return f, &disk.FormatError{Found: f.Version, Known: formatVersion, Release: f.Release}
	}
	if err := decodeText(formatFile, text, &f); err != nil {
		return f, err
	}
	if f.Format != formatName || f.Version != formatVersion {
		return f, ErrDamaged
	}
	return f, nil
}

func (r *Repository) checkKey(f format, key []byte) (keys, error) {
	switch {
	case f.Salt == "" && key != nil:
		return keys{}, fmt.Errorf("%s: %w: these backups are not encrypted, open them without a key", r.dest, ErrKey)
	case f.Salt == "":
		return keys{}, nil
	case key == nil:
		return keys{}, fmt.Errorf("%s: %w: these backups are encrypted, and no key was given", r.dest, ErrKey)
	}
	k, err := findKeys(key, f.Salt, f.Check)
	if errors.Is(err, ErrKey) {
		return keys{}, fmt.Errorf("%s: %w: these backups were encrypted with another one", r.dest, ErrKey)
	}
	return k, err
}

// createOrJoin makes a repository, unless another process has just made it. Files that are in the way may be those of that process.
func (r *Repository) createOrJoin(ctx context.Context, key []byte) (keys, error) {
	refusal := r.create(ctx, key)
	if refusal != nil && !errors.Is(refusal, ErrNoRepository) {
		return keys{}, refusal
	}
	k, err := r.readFormat(ctx, key)
	if refusal != nil && errors.Is(err, ErrNoRepository) {
		return keys{}, refusal
	}
	return k, err
}

// create makes a repository in an empty place.
func (r *Repository) create(ctx context.Context, key []byte) error {
	for f, err := range r.files.list(ctx, "", "") {
		if err != nil {
			return fmt.Errorf("%s: %w", r.dest, err)
		}
		if !incompletePattern.MatchString(f.path) { // another process was killed here
			return fmt.Errorf("%s: %w here, but other files (%.100q): choose an empty place", r.dest, ErrNoRepository, f.path)
		}
	}
	f := format{Format: formatName, Version: formatVersion, Release: firstRelease}
	if key != nil {
		f.Salt = randomHex(16)
		k, err := newKeys(key, f.Salt)
		if err != nil {
			return err
		}
		f.Check = k.check
	}
	text, err := encodeText(formatFile, f)
	if err != nil {
		return err
	}
	err = r.files.put(ctx, formatFile, text, false)
	if err != nil && !errors.Is(err, ErrExists) { // another process has created it just now
		return r.failed(formatFile, err)
	}
	return nil
}
