package findings

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/backoff"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// findingsKept bounds the journal. If the config group is down for long, older findings are dropped, and
	// remain only in the node's log messages.
	findingsKept = 256
	// findingRepeatAfter is how long addUnlessRecent suppresses a finding.
	findingRepeatAfter = 24 * time.Hour
)

// journal lists the damage that this node has found and repaired. A repair may
// take only milliseconds, so polling would miss it. No data depends on the journal, so
// errors in reading or writing its file are only logged.
type journal struct {
	path   string
	logger *slog.Logger
	// added signals that there is something new to save and deliver.
	added chan struct{}

	mu     sync.Mutex
	latest []Finding
}

// Finding is one entry of the journal: damage was found, repaired, or cannot be repaired.
type Finding struct {
	Number uint64    `json:"number"`
	At     time.Time `json:"at"`
	Kind   string    `json:"kind"`
	// Here is true if the damage is on this node. Otherwise the finding is about the group as a whole.
	Here  bool         `json:"here"`
	Group raft.GroupID `json:"group"`
	// Text appears in events, so it must not contain keys or values.
	Text string `json:"text"`
}

func openJournal(dir string, logger *slog.Logger) *journal {
	j := &journal{path: filepath.Join(dir, datadir.FindingsFile), logger: logger, added: make(chan struct{}, 1)}
	encoded, err := os.ReadFile(j.path)
	if err == nil {
		err = json.Unmarshal(encoded, &j.latest)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		logger.Warn("could not read the journal of findings", "error", err)
		j.latest = nil
	}
	return j
}

// add appends a finding. It does not block.
func (j *journal) add(f Finding) {
	j.mu.Lock()
	defer j.mu.Unlock()
	f.At = time.Now()
	f.Text = strings.ToValidUTF8(f.Text, "?")
	// The numbers follow the clock, so that they still rise if the file was lost.
	f.Number = max(lastNumber(j.latest)+1, uint64(max(0, f.At.UnixMicro())))
	j.latest = append(j.latest[max(0, len(j.latest)+1-findingsKept):], f)
	wakeup.Send(j.added)
}

// addUnlessRecent is like add, but skips a finding that was already added within findingRepeatAfter. It is meant for
// lasting conditions, which each check finds again. It reports whether it added the finding.
func (j *journal) addUnlessRecent(f Finding) bool {
	isRecent := slices.ContainsFunc(j.after(0), func(old Finding) bool {
		return old.Group == f.Group && old.Text == f.Text && time.Since(old.At).Abs() < findingRepeatAfter
	})
	if !isRecent {
		j.add(f)
	}
	return !isRecent
}

// after returns the findings whose number is higher than the given one.
func (j *journal) after(number uint64) []Finding {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(j.latest), func(f Finding) bool { return f.Number <= number })
}

func lastNumber(all []Finding) uint64 {
	if len(all) == 0 {
		return 0
	}
	return all[len(all)-1].Number
}

// save writes the journal. It waits for the disk.
func (j *journal) save() {
	encoded, err := json.Marshal(j.after(0))
	if err == nil {
		err = disk.WriteFile(disk.Private(vfs.Default), j.path, encoded)
	}
	if err != nil {
		j.logger.Warn("could not write the journal of findings", "error", err)
	}
}

// run saves and delivers new findings until ctx ends. After a restart it delivers all of
// them again, and the config group skips those that it already has.
func (j *journal) run(ctx context.Context, deliver func(context.Context, []Finding) error) {
	pauses := backoff.Backoff{First: time.Second, Max: 15 * time.Second}
	for delivered, failures := uint64(0), 0; ; {
		var retry <-chan time.Time
		switch undelivered := j.after(delivered); {
		case len(undelivered) == 0:
		case deliver(ctx, undelivered) == nil:
			delivered = lastNumber(undelivered)
			failures = 0
		default:
			retry = time.After(pauses.Delay(failures))
			failures++
		}
		select {
		case <-j.added:
			j.save()
		case <-retry:
		case <-ctx.Done():
			if len(j.added) > 0 {
				j.save()
			}
			return
		}
	}
}
