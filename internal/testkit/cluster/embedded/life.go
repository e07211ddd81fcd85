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
	"strings"
	"sync/atomic"
	"testing/synctest"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// nodeRun implements cluster.Life.
type nodeRun[N Node] struct {
	c    *Cluster[N]
	spec *cluster.Node
	node N
	// host is nil on loopback.
	host  *memnet.Host
	ended atomic.Bool
	// failed is true if the node has failed as the test expected. Its stores may then fail to close.
	failed bool
}

func (l *nodeRun[N]) Runs() bool { return !l.ended.Load() }

func (l *nodeRun[N]) Ready() error {
	if !l.Runs() {
		return wait.Final(fmt.Errorf("%s does not run", l.spec.Name))
	}
	select {
	case err := <-l.node.Failed():
		return wait.Final(fmt.Errorf("%s has failed: %w", l.spec.Name, err))
	default:
	}
	if waiting := l.node.WaitingFor(); len(waiting) > 0 {
		return fmt.Errorf("%s waits for %s", l.spec.Name, strings.Join(waiting, ", "))
	}
	return nil
}

// checkHealth fails the test if the node has failed unexpectedly.
func (l *nodeRun[N]) checkHealth() {
	select {
	case err := <-l.node.Failed():
		l.c.t.Errorf("%s has failed: %v", l.spec.Name, err)
	default:
	}
}

func (l *nodeRun[N]) Stop() {
	l.checkHealth()
	l.node.HandOver(context.Background())
	l.end()
}

func (l *nodeRun[N]) end() {
	l.ended.Store(true)
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	if err := l.node.Stop(ctx); err != nil && !l.failed {
		l.c.t.Errorf("stop %s: %v", l.spec.Name, err)
	}
}

// Kill takes no virtual time. Goroutines cannot be killed, so the node loses its network and keeps running in a
// directory that is never used again. Its next start gets a copy of that directory, made while every goroutine is
// blocked. The copy has what the kernel would keep of a killed process.
//
// On loopback, the node stops without handing over its leaderships. The caller may cut off its network first.
func (l *nodeRun[N]) Kill() {
	t := l.c.t
	t.Helper()
	if !l.Runs() {
		return
	}
	l.checkHealth()
	if l.host == nil {
		l.end()
		return
	}
	oldDir, newDir := l.spec.DataDir, filepath.Join(t.TempDir(), l.spec.Name)
	synctest.Wait()
	if err := copyDir(newDir, oldDir); err != nil {
		t.Fatal(err)
	}
	l.host.Kill()
	l.ended.Store(true)
	l.spec.DataDir = newDir
	l.c.stopping.Go(func() {
		l.end()
		// If this fails, the test's cleanup removes the directory.
		os.RemoveAll(oldDir)
	})
}

func copyDir(to, from string) error {
	return filepath.WalkDir(from, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		target := filepath.Join(to, strings.TrimPrefix(path, from))
		if entry.IsDir() {
			return os.Mkdir(target, 0o700)
		}
		return copyFile(target, path)
	})
}

// copyFile makes a sparse copy, because the ballast file and new segments are large and contain only zeros.
func copyFile(to, from string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o600)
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
