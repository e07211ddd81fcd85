package embedded

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// nodeRun implements cluster.NodeRun.
type nodeRun[N Node] struct {
	c    *Cluster[N]
	spec *cluster.Node
	node N
	dir  watchedDir
	// host is nil on loopback.
	host  *memnet.Host
	ended atomic.Bool
	// failed is true if the node has failed as the test expected. Its stores may then fail to close.
	failed bool
}

func (r *nodeRun[N]) IsRunning() bool { return !r.ended.Load() }

func (r *nodeRun[N]) CheckReady() error {
	if !r.IsRunning() {
		return wait.Permanent(fmt.Errorf("%s does not run", r.spec.Name))
	}
	select {
	case err := <-r.node.Failed():
		return wait.Permanent(fmt.Errorf("%s has failed: %w", r.spec.Name, err))
	default:
	}
	if waitReasons := r.node.WaitingFor(); len(waitReasons) > 0 {
		return fmt.Errorf("%s waits for %s", r.spec.Name, strings.Join(waitReasons, ", "))
	}
	return nil
}

// checkHealth fails the test if the node has failed unexpectedly.
func (r *nodeRun[N]) checkHealth() {
	select {
	case err := <-r.node.Failed():
		r.c.t.Errorf("%s has failed: %v", r.spec.Name, err)
	default:
	}
}

func (r *nodeRun[N]) Stop() {
	r.checkHealth()
	r.node.HandOver(context.Background())
	r.end()
}

func (r *nodeRun[N]) end() {
	r.ended.Store(true)
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	if err := r.node.Stop(ctx); err != nil && !r.failed {
		r.c.t.Errorf("stop %s: %v", r.spec.Name, err)
	}
	if names := r.dir.newUnlisted(); len(names) > 0 {
		r.c.t.Errorf("%s has created %q in its data dir: add that to datadir.OfNode, or to dataNames in package disk", r.spec.Name, names)
	}
}

// watchedDir finds the names that a node creates in its data dir although datadir.OfNode does not list them. A node
// would take over an owner's file with such a name.
type watchedDir struct {
	path string
	// unlistedAtStart has the files that the test has put there.
	unlistedAtStart []string
}

func watchNames(path string) watchedDir {
	d := watchedDir{path: path}
	d.unlistedAtStart = d.newUnlisted()
	return d
}

func (d watchedDir) newUnlisted() []string {
	names, _ := datadir.OfNode().Unlisted(vfs.Default, d.path) // A test may have made the directory unreadable.
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(d.unlistedAtStart, name) })
}

// Kill takes no virtual time. Goroutines cannot be killed, so the node loses its network and keeps running in a
// directory that is never used again. Its next start gets a copy of that directory, made while every goroutine is
// blocked. So the copy holds all that the node had written to its files, synced or not, as after kill -9.
//
// On loopback, the node stops without handing over its leaderships. The caller may cut off its network first.
func (r *nodeRun[N]) Kill() {
	t := r.c.t
	t.Helper()
	if !r.IsRunning() {
		return
	}
	r.checkHealth()
	if r.host == nil {
		r.end()
		return
	}
	oldDir, newDir := r.spec.DataDir, filepath.Join(t.TempDir(), r.spec.Name)
	synctest.Wait()
	if err := copyDir(newDir, oldDir); err != nil {
		t.Fatal(err)
	}
	r.host.Kill()
	r.ended.Store(true)
	r.spec.DataDir = newDir
	r.c.stopping.Go(func() {
		r.end()
		// If this fails, the test's cleanup removes the directory.
		os.RemoveAll(oldDir)
	})
}

func copyDir(toDir, fromDir string) error {
	return filepath.WalkDir(fromDir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		target := filepath.Join(toDir, strings.TrimPrefix(path, fromDir))
		if entry.IsDir() {
			return os.Mkdir(target, 0o700)
		}
		return copyFile(target, path)
	})
}

// copyFile makes a sparse copy, because a node's ballast file (which reserves disk space) and its new log segments are
// large and contain only zeros.
func copyFile(toPath, fromPath string) error {
	source, err := os.Open(fromPath)
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := os.OpenFile(toPath, os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	const blockBytes = 64 << 10
	block, zeros := make([]byte, blockBytes), make([]byte, blockBytes)
	for offset := int64(0); ; {
		n, err := source.Read(block)
		if err == io.EOF {
			return errors.Join(target.Truncate(offset), target.Close())
		}
		if err == nil && !bytes.Equal(block[:n], zeros[:n]) {
			_, err = target.WriteAt(block[:n], offset)
		}
		if err != nil {
			return errors.Join(err, target.Close())
		}
		offset += int64(n)
	}
}
