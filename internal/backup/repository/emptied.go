package repository

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"time"
)

// ErrEmptied means that the files of an open repository are gone, so that nothing more may be stored there. New records
// would depend on missing files.
var ErrEmptied = errors.New("the location has lost its backups since this command began. " +
	"Check that its disk is mounted. If you have emptied it on purpose, start a new backup or archive with --new-location once")

// pieceCheckEvery is how long pieces rely on the last check of the location. A request for each of them would slow down a
// backup to a distant bucket.
const pieceCheckEvery = time.Second

// put stores a file, unless the location has been emptied.
func (r *Repository) put(ctx context.Context, name string, data []byte, replace bool) error {
	checkedAt := r.checkedAt.Load()
	if !isPiece(name) || checkedAt == nil || time.Since(*checkedAt) >= pieceCheckEvery {
		if err := r.checkNotEmptied(ctx); err != nil {
			r.checkedAt.Store(nil)
			return err
		}
		r.checkedAt.Store(new(time.Now()))
	}
	return r.files.put(ctx, name, data, replace)
}

// checkNotEmptied returns ErrEmptied unless the location still has the format file with which it was opened.
func (r *Repository) checkNotEmptied(ctx context.Context) error {
	if d, isDir := r.files.(dir); isDir {
		// An open directory keeps working after a lazy unmount, but no other command would find it.
		if _, err := os.Stat(filepath.Join(d.root.Name(), formatFile)); errors.Is(err, fs.ErrNotExist) {
			return ErrEmptied
		}
	}
	text, err := r.files.get(ctx, formatFile, recordBytesMax)
	if errors.Is(err, ErrMissing) || (err == nil && !bytes.Equal(text, r.formatText)) {
		return ErrEmptied
	}
	return err
}

// CheckHasRecords returns ErrEmptied if no record is left. It lists the records only if the one named latest is gone.
func (r *Repository) CheckHasRecords(ctx context.Context, latest string) error {
	if _, err := r.files.get(ctx, path.Join(recordsFolder, latest), recordBytesMax+sealBytes); err == nil {
		return nil
	}
	names, err := r.Names(ctx)
	if err == nil && len(names) == 0 {
		return fmt.Errorf("%s: %w", r.dest, ErrEmptied)
	}
	return err
}
