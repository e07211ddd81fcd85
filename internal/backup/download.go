package backup

import (
	"context"
	"errors"
	"io"
	"os"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/storage/unnamed"
)

// download is a temporary file with the logs of one record. A ReplayedCluster applies a record only when it has all of
// it, so that it stays consistent if the location is lost in between.
type download struct {
	file *os.File
	// logs has each group's part of the file, by the group's ID.
	logs map[uint64]*io.SectionReader
}

// downloadLogs copies the logs of a record into a temporary file. The caller must close the result.
func downloadLogs(ctx context.Context, repo *repository.Repository, r *Record, tempDir string) (*download, error) {
	file, err := unnamed.Create(tempDir)
	if err != nil {
		return nil, err
	}
	d := &download{file: file, logs: make(map[uint64]*io.SectionReader)}
	downloads, ctx := errgroup.WithContext(ctx)
	// Use high concurrency, because most of the time is spent waiting for small files.
	downloads.SetLimit(groupCallsAtOnce)
	offset := int64(0)
	for _, g := range r.Groups {
		start := offset
		for _, part := range g.Log {
			out := io.NewOffsetWriter(file, offset)
			offset += part.Bytes
			downloads.Go(func() error {
				stream := repo.Read(ctx, part)
				defer stream.Close()
				_, err := io.Copy(out, stream)
				return err
			})
		}
		d.logs[g.ID] = io.NewSectionReader(file, start, offset-start)
	}
	if err := downloads.Wait(); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// entries returns the log of a group, which is empty if the record has none.
func (d *download) entries(group uint64) entrySource {
	return func(do entryVisitor) error {
		if log := d.logs[group]; log != nil {
			return decodeEntries(log, do)
		}
		return nil
	}
}

func (d *download) close() error { return d.file.Close() }
