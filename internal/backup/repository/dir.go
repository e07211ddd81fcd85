package repository

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// Only the owner can read backups. A directory that the user has created keeps its permissions.
const (
	privateFile os.FileMode = 0o600
	privateDir  os.FileMode = 0o700
)

// incompleteFolder is the folder of files that are being written.
const incompleteFolder = "incomplete"

// dir keeps files in a directory. The directory stays open, so that nothing is written to the
// mount point if a share is unmounted meanwhile.
type dir struct {
	root *os.Root
	// syncedFolders is the set of folders whose directory entries this process has synced.
	syncedFolders *sync.Map
	// fsync is (*os.File).Sync, except in tests.
	fsync func(f *os.File) error
}

func openDir(name string, create bool) (fileStore, string, error) {
	if create {
		if err := makeDir(name); err != nil {
			return nil, "", err
		}
	}
	root, err := os.OpenRoot(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, "", fmt.Errorf("%s: %w: no such directory", name, ErrNoRepository)
	}
	if err != nil {
		return nil, "", fmt.Errorf("%s: %w", name, withoutPath(err))
	}
	return dir{root, new(sync.Map), (*os.File).Sync}, name, nil
}

func makeDir(name string) error {
	// The parents get the default permissions, because other users may need them.
	if err := disk.MakeDir(vfs.Default, filepath.Dir(name)); err != nil {
		return err
	}
	return disk.MakeDir(disk.Private(vfs.Default), name)
}

func (d dir) put(ctx context.Context, name string, data []byte, replace bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	folder := path.Dir(name)
	if err := errors.Join(d.makeFolder(incompleteFolder), d.makeFolder(folder)); err != nil {
		return withoutPath(err)
	}
	temp := path.Join(incompleteFolder, randomHex(16))
	err := d.write(temp, data)
	if err == nil {
		err = d.rename(temp, name, replace)
	}
	// The temporary file remains after a link or a failure.
	_ = d.root.Remove(temp)
	if err != nil && !errors.Is(err, ErrExists) {
		return withoutPath(err)
	}
	if err := d.sync(folder); err != nil {
		return withoutPath(err)
	}
	// err may be ErrExists. The folder is synced in that case too, because the caller may rely on the existing file.
	return err
}

func (d dir) write(name string, data []byte) error {
	f, err := d.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, privateFile)
	if err != nil {
		return err
	}
	d.giveToOwner(f)
	_, err = f.Write(data)
	if err == nil {
		err = d.fsync(f)
	}
	return errors.Join(err, f.Close())
}

// rename gives a complete file its name. Unless replace is true, it makes a hard link, which fails if the name exists.
func (d dir) rename(temp, name string, replace bool) error {
	if replace {
		return d.root.Rename(temp, name)
	}
	err := d.root.Link(temp, name)
	if err == nil {
		return nil
	}
	if _, err := d.root.Lstat(name); err == nil {
		return ErrExists
	}
	// Some network shares do not support hard links.
	return d.root.Rename(temp, name)
}

// makeFolder durably creates a folder and its parents. It also syncs the entry of an existing folder, because the
// process that created it may not have done so.
func (d dir) makeFolder(folder string) error {
	_, statErr := d.root.Stat(folder)
	_, synced := d.syncedFolders.Load(folder)
	isDurable := statErr == nil && synced
	if isDurable || folder == "." {
		return nil
	}
	parent := path.Dir(folder)
	if err := d.makeFolder(parent); err != nil {
		return err
	}
	if statErr != nil {
		if err := d.root.Mkdir(folder, privateDir); err != nil && !errors.Is(err, fs.ErrExist) {
			return withoutPath(err)
		}
	}
	if err := d.sync(parent); err != nil {
		return withoutPath(err)
	}
	d.syncedFolders.Store(folder, true)
	return nil
}

// confirm makes a folder and the names in it durable.
func (d dir) confirm(folder string) error {
	if err := d.makeFolder(folder); err != nil {
		return err
	}
	return withoutPath(d.sync(folder))
}

// sync makes the names in a folder durable.
func (d dir) sync(folder string) error {
	f, err := d.root.Open(folder)
	if err != nil {
		return err
	}
	err = d.fsync(f)
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		// Some network shares cannot sync folders.
		err = nil
	}
	return errors.Join(err, f.Close())
}

func (d dir) get(ctx context.Context, name string, limit int64) ([]byte, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	f, err := d.root.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrMissing
	}
	if err != nil {
		return nil, withoutPath(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, withoutPath(err)
	}
	if !info.Mode().IsRegular() || info.Size() > limit {
		return nil, ErrDamaged
	}
	data := make([]byte, info.Size())
	_, err = io.ReadFull(f, data)
	return data, withoutPath(err)
}

func (d dir) list(ctx context.Context, folder, after string) iter.Seq2[file, error] {
	return func(yield func(file, error) bool) {
		err := fs.WalkDir(d.root.FS(), path.Clean(folder), func(name string, entry fs.DirEntry, err error) error {
			switch {
			case errors.Is(err, fs.ErrNotExist):
				// Nothing was stored yet, or the entry was removed meanwhile.
				return nil
			case err != nil && name == "lost+found":
				// This folder belongs to the file system.
				return fs.SkipDir
			case err != nil || ctx.Err() != nil:
				return errors.Join(err, ctx.Err())
			case entry.IsDir(), name <= after:
				return nil
			}
			info, err := entry.Info()
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			if err != nil {
				return err
			}
			if !yield(file{path: name, bytes: info.Size(), modified: info.ModTime()}, nil) {
				return fs.SkipAll
			}
			return nil
		})
		if err != nil {
			yield(file{}, withoutPath(err))
		}
	}
}

func (d dir) remove(_ context.Context, name string) error {
	if err := d.root.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return withoutPath(err)
	}
	return nil
}

func (d dir) close() error { return d.root.Close() }

// withoutPath removes the path from an error of the operating system, because it may be that of a temporary file. The
// caller adds the path that matters to the user.
func withoutPath(err error) error {
	if e := (*fs.PathError)(nil); errors.As(err, &e) {
		return e.Err
	}
	if e := (*os.LinkError)(nil); errors.As(err, &e) {
		return e.Err
	}
	return err
}

func randomHex(bytes int) string {
	random := make([]byte, bytes)
	_, _ = rand.Read(random) // It never fails.
	return hex.EncodeToString(random)
}
