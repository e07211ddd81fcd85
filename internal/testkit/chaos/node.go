//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// pollEvery is how often a node checks for new settings.
const pollEvery = 10 * time.Millisecond

// Node provides a node's disk, clock and network, with the faults in its settings.
type Node struct {
	path    string
	current atomic.Pointer[state]
}

// state has the current settings and the clock that results from them.
type state struct {
	settings Settings
	clock    clock
}

// Open reads the settings that the environment variable names, and follows their changes until the
// process ends.
func Open() (*Node, error) {
	path := os.Getenv(Environment)
	if path == "" {
		return nil, errors.New(Environment + " is not set, but this binary is only for tests that set it: build flotilla without the tag chaos")
	}
	settings, err := Read(path)
	if err != nil {
		return nil, err
	}
	n := &Node{path: path}
	start := time.Now()
	n.apply(settings, clock{realStart: start, shownStart: start, rate: 1})
	go n.follow()
	return n, nil
}

func (n *Node) follow() {
	for range time.Tick(pollEvery) {
		settings, err := Read(n.path)
		if last := n.current.Load(); err == nil && settings.Number != last.settings.Number {
			n.apply(settings, last.clock)
		}
	}
}

func (n *Node) apply(s Settings, last clock) {
	n.current.Store(&state{s, last.adjusted(time.Now(), s.ClockRate, s.ClockOffset)})
	if err := os.WriteFile(n.path+takenSuffix, fmt.Appendln(nil, s.Number), 0o600); err != nil {
		// Without the file, the test would wait until its timeout.
		panic(err)
	}
}

// Clock returns the time on the node's clock.
func (n *Node) Clock() time.Time { return n.current.Load().clock.at(time.Now()) }

// Dial connects to an address, or to its replacement in the settings.
func (n *Node) Dial(ctx context.Context, addr string) (net.Conn, error) {
	if replacement, ok := n.current.Load().settings.Dial[addr]; ok {
		addr = replacement
	}
	var dialer net.Dialer
	return dialer.DialContext(ctx, "tcp", addr)
}

// FS returns the operating system's file system with the faults of the settings.
func (n *Node) FS() vfs.FS { return errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(n.inject)) }

// inject delays a disk operation or makes it fail.
func (n *Node) inject(op errorfs.Op) error {
	for n.current.Load().settings.DiskStalled {
		time.Sleep(pollEvery)
	}
	s := &n.current.Load().settings
	switch op.Kind {
	case errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileSyncTo:
		if s.Panics {
			panic("planted by a test")
		}
		time.Sleep(s.SyncDelay)
		if n.current.Load().settings.SyncFails {
			return &os.PathError{Op: "sync", Path: op.Path, Err: syscall.EIO}
		}
	case errorfs.OpCreate, errorfs.OpFileWrite, errorfs.OpFileWriteAt, errorfs.OpFilePreallocate, errorfs.OpMkdirAll:
		if s.DiskFull {
			return &os.PathError{Op: "write", Path: op.Path, Err: syscall.ENOSPC}
		}
	}
	return nil
}
