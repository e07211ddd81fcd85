package probation

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
)

// failuresKept limits the failures in datadir.FailuresFile. The node may crash several times
// before the config group asks for a report.
const failuresKept = 8

// Failures remembers the node's failures across restarts. The config group reads them in the node's reports, and puts a
// node that keeps failing on probation, so that other nodes lead its groups. No data depends on this record, so errors
// in reading or writing its files are only logged.
type Failures struct {
	dir    string
	logger *slog.Logger

	addMu sync.Mutex
	// latest is replaced while addMu is held. It is read without the lock, so that a report
	// never waits for the disk.
	latest atomic.Pointer[[]failure]
}

type failure struct {
	Number uint64    `json:"number"`
	At     time.Time `json:"at"`
	Cause  string    `json:"cause"`
	// Severe is true if this failure alone puts the node on probation.
	Severe bool `json:"severe,omitempty"`
}

// OpenFailures records a failure if the node's last run did not end with an orderly stop,
// or if the log store had to cut off a damaged end of its log. The caller must have locked the data dir.
func OpenFailures(dir string, wasLogCut bool, logger *slog.Logger) *Failures {
	f := &Failures{dir: dir, logger: logger}
	f.latest.Store(new([]failure))
	f.logError(f.load())
	crashed, diskError := f.exists(datadir.RunningMark), f.exists(datadir.DiskErrorMark)
	switch {
	case diskError:
		logger.Warn("the node's last run ended with a disk error")
		f.add(failure{Cause: causeDiskError, Severe: true})
		f.logError(os.Remove(filepath.Join(dir, datadir.DiskErrorMark)))
	case wasLogCut:
		f.add(failure{Cause: causeDamagedLog, Severe: true})
	case crashed:
		logger.Info("the node's last run ended without an orderly stop")
		f.add(failure{Cause: "a crash"})
	}
	if !crashed {
		f.write(datadir.RunningMark, nil)
	}
	return f
}

func (f *Failures) exists(name string) bool {
	_, err := os.Stat(filepath.Join(f.dir, name))
	return err == nil
}

func (f *Failures) load() error {
	encoded, err := os.ReadFile(filepath.Join(f.dir, datadir.FailuresFile))
	if err != nil {
		return err
	}
	var stored []failure
	if err := json.Unmarshal(encoded, &stored); err != nil {
		return err
	}
	f.latest.Store(&stored)
	return nil
}

// add counts a failure toward the node's probation. It waits for the disk. The cause is a short noun phrase that
// appears in the status and in events, so it must not contain keys or values.
func (f *Failures) add(newFailure failure) {
	f.addMu.Lock()
	defer f.addMu.Unlock()
	previous, now := *f.latest.Load(), time.Now()
	// The numbers follow the clock, so that they still rise if the file was lost.
	newFailure.Number = uint64(max(1, now.UnixMilli()))
	newFailure.At = now
	var kept []failure
	for _, earlier := range previous[max(0, len(previous)+1-failuresKept):] {
		newFailure.Number = max(newFailure.Number, earlier.Number+1)
		kept = append(kept, earlier)
	}
	kept = append(kept, newFailure)
	f.latest.Store(&kept)
	encoded, err := json.Marshal(kept)
	if err != nil {
		f.logError(err)
		return
	}
	f.write(datadir.FailuresFile, encoded)
}

// Report returns the failures for a node report.
func (f *Failures) Report() (all []*flotillav1.NodeFailure) {
	for _, entry := range *f.latest.Load() {
		all = append(all, &flotillav1.NodeFailure{Number: entry.Number, AgeMs: time.Since(entry.At).Abs().Milliseconds(),
			Cause: entry.Cause, Severe: entry.Severe})
	}
	return all
}

// RecordOrderlyStop keeps the next start from counting a crash. It needs no free space on the disk.
func (f *Failures) RecordOrderlyStop() {
	f.logError(os.Remove(filepath.Join(f.dir, datadir.RunningMark)))
	f.logError(disk.SyncDir(vfs.Default, f.dir))
}

func (f *Failures) write(name string, content []byte) {
	f.logError(disk.WriteFile(disk.Private(vfs.Default), filepath.Join(f.dir, name), content))
}

func (f *Failures) logError(err error) {
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.logger.Warn("could not keep the record of this node's failures", "error", err)
	}
}
