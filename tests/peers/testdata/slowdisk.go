// This file is compiled into cmd/flotilla by "go run . slow-disk". It needs Linux.

package main

import (
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

const slowDiskLatency = 500 * time.Microsecond

func init() { vfs.Default = slowDisk{vfs.Default} }

// slowDisk has no page cache, and serves any number of random reads at the same time.
type slowDisk struct{ vfs.FS }

func (d slowDisk) Open(name string, options ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.FS.Open(name, options...)
	if err != nil || !slices.Contains(options, vfs.RandomReadsOption) {
		return f, err
	}
	return &slowFile{File: f}, nil
}

type slowFile struct {
	vfs.File
	// started maps the offset of each prefetch to its time.
	started sync.Map
}

// Fd hides the descriptor, so that the node cannot find the data in the real page cache.
func (f *slowFile) Fd() uintptr { return vfs.InvalidFd }

func (f *slowFile) Prefetch(at, _ int64) error {
	f.started.Store(at, time.Now())
	return nil
}

// ReadAt blocks its thread, as a real read does. It uses a timerfd, which has no slack.
func (f *slowFile) ReadAt(p []byte, at int64) (int, error) {
	left := slowDiskLatency
	if started, ok := f.started.LoadAndDelete(at); ok {
		left -= time.Since(started.(time.Time))
	}
	if left > 0 {
		timer, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, 0)
		if err != nil {
			return 0, err
		}
		defer unix.Close(timer)
		if err := unix.TimerfdSettime(timer, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(left))}, nil); err != nil {
			return 0, err
		}
		if _, err := unix.Read(timer, make([]byte, 8)); err != nil {
			return 0, err
		}
	}
	return f.File.ReadAt(p, at)
}
