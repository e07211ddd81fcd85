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
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// Options say how a repository is opened.
type Options struct {
	// Key is the content of a key file, with at least 32 random bytes, or nil for no encryption. An existing repository
	// needs the key with which it was created.
	Key []byte
}

// storeConcurrency is how many pieces are compressed and stored at once, to hide a bucket's latency. Each piece needs
// up to 16 MiB of memory.
const storeConcurrency = 8

// Repository is a location that holds backups. It is safe for concurrent use.
type Repository struct {
	// dest names the location in messages.
	dest         string
	files        fileStore
	keys         keys
	gear         *[256]uint64
	compressor   *zstd.Encoder
	decompressor *zstd.Decoder

	// formatText is the content of the format file when the repository was opened. checkedAt is when it was last seen
	// unchanged, or nil. See emptied.go.
	formatText []byte
	checkedAt  atomic.Pointer[time.Time]

	// slots is a semaphore for the pieces that are being stored.
	slots chan struct{}
	// buffers is a pool of piece buffers.
	buffers chan []byte

	// mu guards locks and the index of pieces. See index.go.
	mu sync.Mutex
	// locks holds this Repository's locks, by purpose.
	locks map[string]*lock
	// pieceStates has the state of each piece. It is nil unless Lock is held.
	pieceStates map[string]pieceState
	// mayReuse is true if streams may reuse existing pieces.
	mayReuse bool
	// syncedFolders is the set of piece folders that have been synced under the current lock.
	syncedFolders map[string]bool

	readBytes, addedBytes, storedBytes atomic.Int64
}

// Open opens the repository at dest: a directory, file:///DIRECTORY, or s3://BUCKET/PREFIX. It
// returns ErrNoRepository, ErrKey, or a *disk.FormatError if a newer version has written it.
func Open(ctx context.Context, dest string, o Options) (*Repository, error) {
	return open(ctx, dest, o, false /* create */)
}

// Create opens the repository at dest, or creates one if the location is empty. It creates a missing directory, but not
// a missing bucket.
func Create(ctx context.Context, dest string, o Options) (*Repository, error) {
	return open(ctx, dest, o, true /* create */)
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

func openIn(ctx context.Context, files fileStore, dest string, o Options, create bool) (r *Repository, err error) {
	r = &Repository{dest: dest, files: files, locks: make(map[string]*lock),
		slots: make(chan struct{}, storeConcurrency), buffers: make(chan []byte, 2*storeConcurrency)}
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
	r.gear = r.keys.gearTable()
	r.compressor, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false))
	if err != nil {
		return err
	}
	r.decompressor, err = zstd.NewReader(nil, zstd.WithDecoderMaxMemory(pieceBytesMax))
	return err
}

// String returns the location: the absolute path of a directory, or s3://BUCKET/PREFIX.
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

// Close releases the repository's resources. All streams and locks must be closed first.
func (r *Repository) Close() error {
	r.decompressor.Close()
	return r.files.close()
}

// Stats returns three byte counts: the input of all streams, the part of it that was new, and the size of that part
// after compression and encryption.
func (r *Repository) Stats() (read, added, stored int64) {
	return r.readBytes.Load(), r.addedBytes.Load(), r.storedBytes.Load()
}

// Risks returns a warning for each lifecycle rule of a bucket that would damage backups, if the rules can be read.
func (r *Repository) Risks(ctx context.Context) []string {
	if b, ok := r.files.(*bucket); ok {
		return b.risks(ctx)
	}
	return nil
}

// fileError adds the file to an error.
func (r *Repository) fileError(path string, err error) error {
	if errors.Is(err, ErrEmptied) {
		return fmt.Errorf("%s: %w", r.dest, err)
	}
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
	// Release is the first release that can read this version.
	Release string `json:"release"`
	// Salt is used to derive the keys. It is empty if the repository is not encrypted.
	Salt string `json:"salt,omitempty"`
	// Check is derived from the key, to detect a wrong one.
	Check string `json:"check,omitempty"`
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
		return keys{}, r.fileError(formatFile, err)
	}
	f, err := parseFormat(text)
	if versionErr := (*disk.FormatError)(nil); errors.As(err, &versionErr) {
		versionErr.Dir = r.dest
		return keys{}, versionErr
	}
	if err != nil {
		return keys{}, r.fileError(formatFile, err)
	}
	r.formatText = text
	return r.checkKey(f, key)
}

var releasePattern = regexp.MustCompile(`^[0-9A-Za-z.+-]{1,32}$`)

func parseFormat(text []byte) (f format, err error) {
	// A newer version may write something else after the first line.
	if json.Unmarshal(firstLine(text), &f) == nil && f.Format == formatName && f.Version > formatVersion {
		if !releasePattern.MatchString(f.Release) {
			f.Release = ""
		}
		return f, &disk.FormatError{FoundVersion: f.Version, HighestVersion: formatVersion, Release: f.Release}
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

// createOrJoin creates a repository, or opens one that another process has just created. If create finds files in the
// way, they may belong to that process, so the format file is read in either case.
func (r *Repository) createOrJoin(ctx context.Context, key []byte) (keys, error) {
	createErr := r.create(ctx, key)
	if createErr != nil && !errors.Is(createErr, ErrNoRepository) {
		return keys{}, createErr
	}
	k, err := r.readFormat(ctx, key)
	if createErr != nil && errors.Is(err, ErrNoRepository) {
		return keys{}, createErr
	}
	return k, err
}

// create creates a repository in an empty location.
func (r *Repository) create(ctx context.Context, key []byte) error {
	for f, err := range r.files.list(ctx, "", "") {
		if err != nil {
			return fmt.Errorf("%s: %w", r.dest, err)
		}
		// A process may have left such files when it was killed, or when the location was emptied under it. Without
		// records they are garbage.
		if !incompletePattern.MatchString(f.path) && !isPiece(f.path) && !lockPattern.MatchString(f.path) {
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
		f.Check = k.checkValue
	}
	text, err := encodeText(formatFile, f)
	if err != nil {
		return err
	}
	err = r.files.put(ctx, formatFile, text, false /* replace */)
	// ErrExists means that another process has just created the repository.
	if err != nil && !errors.Is(err, ErrExists) {
		return r.fileError(formatFile, err)
	}
	return nil
}
