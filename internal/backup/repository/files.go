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
	// ErrNoRepository means that there are no backups at the destination.
	ErrNoRepository = errors.New("there are no backups")
	// ErrMissing means that a file or record does not exist.
	ErrMissing = errors.New("missing")
	// ErrDamaged means that a file's content differs from what was stored.
	ErrDamaged = errors.New("damaged")
	// ErrExists means that a record with the same name already exists.
	ErrExists = errors.New("exists already")
)

// fileStore is a directory or a bucket. Paths are relative to the destination and have slashes. All
// methods are safe for concurrent use. The caller adds the path to errors.
type fileStore interface {
	// put stores a file atomically and durably. If replace is false and the file exists, it returns ErrExists. It does
	// not retain the slice data.
	put(ctx context.Context, path string, data []byte, replace bool) error
	// get returns the content of a file, ErrMissing, or ErrDamaged if it has more than limit bytes.
	get(ctx context.Context, path string, limit int64) ([]byte, error)
	// list yields all files below a folder, or in the whole repository if folder is empty. It may skip files whose path
	// sorts at or before the argument after.
	list(ctx context.Context, folder, after string) iter.Seq2[file, error]
	// confirm makes the files in a folder durable. The process that stored them may have failed before it synced them.
	confirm(folder string) error
	// remove deletes a file if there is one.
	remove(ctx context.Context, path string) error
	close() error
}

type file struct {
	path  string
	bytes int64
	// modified comes from the server's clock.
	modified time.Time
}

// openFiles opens a destination. It returns its name for messages too. If create is true, it creates
// a missing directory.
func openFiles(dest string, create bool) (fileStore, string, error) {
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
		hasRemoteHost := err == nil && u.Host != "" && u.Host != "localhost"
		if err != nil || hasRemoteHost {
			return "", fmt.Errorf("%s: want file:///DIRECTORY", dest)
		}
		return u.Path, nil
	case strings.Contains(dest, "://"):
		return "", fmt.Errorf("%s: want a directory or s3://BUCKET/PREFIX", dest)
	}
	return strings.TrimPrefix(dest, "file:"), nil
}

// LocationName returns the name that Repository.String would return for a destination, without opening it.
func LocationName(dest string) (string, error) {
	if strings.HasPrefix(dest, "s3://") {
		place, err := parseBucket(dest)
		return place.String(), err
	}
	name, err := dirName(dest)
	return fullPath(name), err
}

// IsFull reports whether an error means that the destination is out of space or over its quota.
func IsFull(err error) bool {
	codes := []string{"QuotaExceeded", "XMinioAdminBucketQuotaExceeded", "XMinioStorageFull"}
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || slices.Contains(codes, responseOf(err).Code)
}

// IsUnreachable reports whether an error means that a repository is gone, is damaged or does not answer. It returns
// false if the caller only lacks a key, credentials or permissions.
func IsUnreachable(err error) bool {
	if lacksCredentials(err) {
		// The caller's deadline may have passed during the retries.
		return false
	}
	var errno syscall.Errno
	if errors.As(err, &errno) && !errors.Is(errno, fs.ErrPermission) {
		return true
	}
	causes := []error{ErrNoRepository, ErrEmptied, ErrUnavailable, ErrMissing, ErrDamaged, context.DeadlineExceeded}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) }) || responseOf(err).Code == "NoSuchBucket"
}
