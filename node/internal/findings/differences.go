package findings

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/filecheck"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

const (
	// differencesBytesMax limits the size of datadir.DifferencesFile. Beyond it, the oldest lines
	// are dropped.
	differencesBytesMax = 4 << 20
	// differencesAlarmTime is how long the alarm lasts if nobody removes the file.
	differencesAlarmTime = 30 * 24 * time.Hour
	// differencesCheckEvery is how often the node checks during the alarm whether the file
	// still exists.
	differencesCheckEvery = 10 * time.Second
)

// differences keeps the records in which replicas have differed, because the repair
// destroys that evidence. The cause is a bug or bad memory, so the node also raises an alarm (a
// warning in the status). It lasts until an operator removes the file, or for differencesAlarmTime.
type differences struct {
	path string
	// written signals that the method watch has to check the file again.
	written chan struct{}

	// fileMu guards the file and all changes of the field latest.
	fileMu sync.Mutex
	// latest is the time of the last difference, or nil.
	latest atomic.Pointer[time.Time]
}

// differenceLine is a line of datadir.DifferencesFile. Its key and values are in base64, and a missing value is null.
type differenceLine struct {
	At      time.Time    `json:"at"`
	Group   raft.GroupID `json:"group"`
	Index   raft.Index   `json:"index"`
	Node    raft.NodeID  `json:"node"`
	Finding string       `json:"finding"`
	Key     []byte       `json:"key"`
	Got     []byte       `json:"got"`
	Want    []byte       `json:"want"`
}

func openDifferences(dir string) *differences {
	d := &differences{path: filepath.Join(dir, datadir.DifferencesFile), written: make(chan struct{}, 1)}
	if info, err := os.Stat(d.path); err == nil {
		modifiedAt := info.ModTime()
		d.latest.Store(&modifiedAt)
		d.written <- struct{}{}
	}
	return d
}

// save adds the differing records of a comparison to the file. It raises the alarm even if that fails.
func (d *differences) save(group raft.GroupID, c multiraft.Comparison) error {
	d.fileMu.Lock()
	defer d.fileMu.Unlock()
	now := time.Now()
	d.latest.Store(&now)
	lines, err := filecheck.ReadSmall(vfs.Default, d.path, differencesBytesMax)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, v := range c.Replicas {
		for _, record := range v.Differences {
			line, err := json.Marshal(differenceLine{now.UTC(), group, c.Index, v.Member.Node, v.Finding.String(), record.Key, record.Got, record.Want})
			if err != nil {
				return err
			}
			lines = append(append(lines, line...), '\n')
		}
	}
	for len(lines) > differencesBytesMax {
		_, lines, _ = bytes.Cut(lines, []byte("\n"))
	}
	if err := disk.WriteFile(disk.Private(vfs.Default), d.path, lines); err != nil {
		return err
	}
	wakeup.Send(d.written)
	return nil
}

// watch ends the alarm when the file is gone. Reports and metrics do not check the file
// themselves, because the disk may hang.
func (d *differences) watch(ctx context.Context) {
	for nextCheck := (<-chan time.Time)(nil); ; {
		select {
		case <-ctx.Done():
			return
		case <-d.written:
		case <-nextCheck:
		}
		d.fileMu.Lock()
		if _, err := os.Stat(d.path); errors.Is(err, fs.ErrNotExist) {
			d.latest.Store(nil)
		}
		d.fileMu.Unlock()
		if len(d.warnings()) > 0 {
			nextCheck = time.After(differencesCheckEvery)
		}
	}
}

// warnings returns one line during the alarm.
func (d *differences) warnings() []string {
	foundAt := d.latest.Load()
	if foundAt == nil || time.Since(*foundAt) > differencesAlarmTime {
		return nil
	}
	return []string{fmt.Sprintf("it found replicas that differed at %s, which means bad memory or a bug: the records are in %s; "+
		"move that file away to end this warning", foundAt.UTC().Format(time.RFC3339), d.path)}
}
