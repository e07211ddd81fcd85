package repository

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	// ErrNoRepository: there are no backups at the destination.
	ErrNoRepository = errors.New("there are no backups")
	// ErrMissing: there is no such file or record.
	ErrMissing = errors.New("missing")
	// ErrDamaged: a file is not what was stored.
	ErrDamaged = errors.New("damaged")
	// ErrExists: there is already a record of this name.
	ErrExists = errors.New("exists already")
)

// files is a directory or a bucket. Paths are relative to the destination and have slashes. All
// methods are safe for concurrent use. The caller adds the path to errors.
type files interface {
	// put durably stores a whole file or nothing. Without replace it returns ErrExists if there is
	// one. It does not keep data.
	put(ctx context.Context, path string, data []byte, replace bool) error
	// get returns the content of a file, ErrMissing, or ErrDamaged if it has more than limit bytes.
	get(ctx context.Context, path string, limit int64) ([]byte, error)
	// list yields all files below a folder, or all that there are if folder is empty. It may leave out those
	// whose paths are not later than after.
	list(ctx context.Context, folder, after string) iter.Seq2[file, error]
	// confirm makes the files in a folder durable that another process has stored. It may have failed
	// to, or was killed before it could.
	confirm(folder string) error
	// remove deletes a file if there is one.
	remove(ctx context.Context, path string) error
	close() error
}

type file struct {
	path     string
	bytes    int64
	modified time.Time // by the server's clock
}

// openFiles opens a destination. It returns its name for messages too. If create is true, it creates
// a missing directory.
func openFiles(dest string, create bool) (files, string, error) {
	if strings.HasPrefix(dest, "s3://") {
		return openBucket(dest)
	}
	name, err := dirName(dest)
	if err != nil {
		return nil, "", err
	}
	return openDir(name, create)
}

// dirName returns the directory that a destination names.
func dirName(dest string) (string, error) {
	switch {
	case dest == "":
		return "", errors.New("the destination is empty: want a directory or s3://BUCKET/PREFIX")
	case strings.HasPrefix(dest, "file://"):
		u, err := url.Parse(dest)
		if err != nil || u.Host != "" && u.Host != "localhost" {
			return "", fmt.Errorf("%s: want file:///DIRECTORY", dest)
		}
		return u.Path, nil
	case strings.Contains(dest, "://"):
		return "", fmt.Errorf("%s: want a directory or s3://BUCKET/PREFIX", dest)
	}
	return strings.TrimPrefix(dest, "file:"), nil
}

// Place returns what Repository.String does for a destination, without opening it.
func Place(dest string) (string, error) {
	if strings.HasPrefix(dest, "s3://") {
		place, err := parseBucket(dest)
		return place.String(), err
	}
	name, err := dirName(dest)
	return fullPath(name), err
}

// IsFull reports whether an error says that there is no room for more. Then only deleting helps.
func IsFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || slices.Contains([]string{"QuotaExceeded", "XMinioStorageFull"}, answerOf(err).Code)
}

// IsUnreachable reports whether an error means that a repository is gone or does not answer, and not that the caller
// lacks a key, credentials or permissions.
func IsUnreachable(err error) bool {
	var errno syscall.Errno
	if errors.As(err, &errno) && !errors.Is(errno, fs.ErrPermission) {
		return true
	}
	causes := []error{ErrNoRepository, ErrAway, ErrMissing, ErrDamaged, context.DeadlineExceeded}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) }) || answerOf(err).Code == "NoSuchBucket"
}
