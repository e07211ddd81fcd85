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

// life implements cluster.Life.
type life[N Node] struct {
	c      *Cluster[N]
	place  *cluster.Node
	node   N
	host   *memnet.Host // nil on loopback
	ended  atomic.Bool
	failed bool // as the test expects, so its stores need not close in order
}

func (l *life[N]) Runs() bool { return !l.ended.Load() }

func (l *life[N]) Ready() error {
	if !l.Runs() {
		return wait.Final(fmt.Errorf("%s does not run", l.place.Name))
	}
	select {
	case err := <-l.node.Failed():
		return wait.Final(fmt.Errorf("%s has failed: %w", l.place.Name, err))
	default:
	}
	if waiting := l.node.WaitingFor(); len(waiting) > 0 {
		return fmt.Errorf("%s waits for %s", l.place.Name, strings.Join(waiting, ", "))
	}
	return nil
}

// checkHealth reports a failure that the test has not asked for.
func (l *life[N]) checkHealth() {
	select {
	case err := <-l.node.Failed():
		l.c.t.Errorf("%s has failed: %v", l.place.Name, err)
	default:
	}
}

func (l *life[N]) Stop() {
	l.checkHealth()
	l.node.HandOver(context.Background())
	l.end()
}

func (l *life[N]) end() {
	l.ended.Store(true)
	ctx, cancel := context.WithTimeout(context.Background(), wait.Deadline)
	defer cancel()
	if err := l.node.Stop(ctx); err != nil && !l.failed {
		l.c.t.Errorf("stop %s: %v", l.place.Name, err)
	}
}

// Kill takes no virtual time. Goroutines cannot be killed, so the node loses its network, and goes on
// in a directory that nobody will use again. Its next start gets a copy of that directory, made while
// every goroutine waits. That is what the kernel keeps of a killed process.
//
// On loopback the node stops without handing anything over. The caller may take its network first.
func (l *life[N]) Kill() {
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
	old, kept := l.place.DataDir, filepath.Join(t.TempDir(), l.place.Name)
	synctest.Wait()
	if err := copyDir(kept, old); err != nil {
		t.Fatal(err)
	}
	l.host.Kill()
	l.ended.Store(true)
	l.place.DataDir = kept
	l.c.ending.Go(func() {
		l.end()
		os.RemoveAll(old) // or else the test's cleanup does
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

// copyFile leaves holes for zeros, because ballast and new segments are large, and have nothing else.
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
	for at := int64(0); ; {
		n, err := source.Read(block)
		if err == io.EOF {
			return errors.Join(target.Truncate(at), target.Close())
		}
		if err == nil && !bytes.Equal(block[:n], zeros[:n]) {
			_, err = target.WriteAt(block[:n], at)
		}
		if err != nil {
			return errors.Join(err, target.Close())
		}
		at += int64(n)
	}
}
