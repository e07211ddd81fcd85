package datadir

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// anchorCheckEvery is how soon a node that writes nothing notices another directory.
const anchorCheckEvery = time.Second

// ErrExchanged means that the path of a running node's data directory leads to the data of another node.
var ErrExchanged = errors.New("it has the data of another node now, probably because a volume was mounted late: start the node again")

// Anchor keeps a running node from changing the stores of another one. The stores create and delete their files by
// path, so they would otherwise overwrite a volume that is mounted over the data directory. A call that has
// passed its check when the volume appears still reaches it. An Anchor is safe for concurrent use.
type Anchor struct {
	dataDir string
	// onExchange is called each time that the anchor finds another directory.
	onExchange func(error)
	// owner is the node's random ID. Nothing is checked while it is nil.
	owner atomic.Pointer[string]
}

// NewAnchor returns an anchor that checks nothing until SetOwner is called.
func NewAnchor(dataDir string, onExchange func(error)) *Anchor {
	return &Anchor{dataDir: dataDir, onExchange: onExchange}
}

// SetOwner names the node whose mark the state directory has; see MarkOwner.
func (a *Anchor) SetOwner(randomID string) { a.owner.Store(&randomID) }

// Watch checks the directory until it is exchanged, or ctx ends.
func (a *Anchor) Watch(ctx context.Context) {
	for tick.Sleep(ctx, anchorCheckEvery) == nil {
		if a.check() != nil {
			return
		}
	}
}

// check fails only for the mark of another node. The stores report a directory that is missing or unreadable.
func (a *Anchor) check() error {
	owner, dir := a.owner.Load(), filepath.Join(a.dataDir, StateDir)
	if owner == nil {
		return nil
	}
	if _, err := os.Stat(filepath.Join(dir, ownerPrefix+*owner)); !errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if _, err := CheckOwner(vfs.Default, dir, *owner); !errors.Is(err, errOtherOwner) {
		return nil
	}
	err := WrapError(a.dataDir, ErrExchanged)
	a.onExchange(err)
	return err
}

// FS returns a file system that refuses to create, rename or delete a file while the directory is another node's.
func (a *Anchor) FS(fs vfs.FS) vfs.FS { return anchoredFS{FS: fs, anchor: a} }

type anchoredFS struct {
	vfs.FS
	anchor *Anchor
}

func (fs anchoredFS) Unwrap() vfs.FS { return fs.FS }

func (fs anchoredFS) open(open func() (vfs.File, error)) (vfs.File, error) {
	if err := fs.anchor.check(); err != nil {
		return nil, err
	}
	return open()
}

func (fs anchoredFS) change(change func() error) error {
	if err := fs.anchor.check(); err != nil {
		return err
	}
	return change()
}

func (fs anchoredFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.open(func() (vfs.File, error) { return fs.FS.Create(name, category) })
}

func (fs anchoredFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, options ...vfs.OpenOption) (vfs.File, error) {
	return fs.open(func() (vfs.File, error) { return fs.FS.OpenReadWrite(name, category, options...) })
}

func (fs anchoredFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return fs.open(func() (vfs.File, error) { return fs.FS.ReuseForWrite(from, to, category) })
}

func (fs anchoredFS) Link(from, to string) error {
	return fs.change(func() error { return fs.FS.Link(from, to) })
}

func (fs anchoredFS) Rename(from, to string) error {
	return fs.change(func() error { return fs.FS.Rename(from, to) })
}

func (fs anchoredFS) Remove(name string) error {
	return fs.change(func() error { return fs.FS.Remove(name) })
}

func (fs anchoredFS) RemoveAll(name string) error {
	return fs.change(func() error { return fs.FS.RemoveAll(name) })
}
