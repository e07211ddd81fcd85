package multiraft

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/storage/nodeinfo"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestAnArchiveFindsTheLogAgain checks that all replicas keep the log for an archive (a continuous backup) whose
// process was killed, until a timeout passes or their disks are nearly full.
func TestAnArchiveFindsTheLogAgain(t *testing.T) {
	const group, keepTime = 2, 10 * time.Minute
	for _, test := range []struct {
		name     string
		action   func(w *world)
		wantLost bool
	}{
		{"the archive comes back", func(w *world) { w.idle(keepTime - 2*time.Minute) }, false /* wantLost */},
		{"the archive never comes back", func(w *world) { w.idle(keepTime + 2*time.Minute) }, true /* wantLost */},
		{"a disk is nearly full", func(w *world) {
			for _, n := range w.nodes {
				n.host.SpareRoom(true /* full */)
			}
			w.idle(2 * time.Minute)
		}, true /* wantLost */},
		{"there is no room for archives", func(w *world) {
			for _, n := range w.nodes {
				n.host.ForNode.ArchiveLogMax(0)
			}
			w.idle(2 * time.Minute)
		}, true /* wantLost */},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := newWorld(t, 3, func(o *Options) { o.Limits.FollowerKeepBytes = 1 })
			w.group(group, 1 /* preferred */, 1, 2, 3)
			w.mustPropose(group, "first")
			_, lastStored, err := w.nodes[1].host.Applied(group, 0, 0 /* term */, 1 /* bytesMax */)
			if err != nil {
				t.Fatal(err)
			}
			for _, n := range w.nodes {
				n.host.ForNode.KeepLogs([]nodeinfo.KeptLog{{After: map[raft.GroupID]raft.Index{group: lastStored}, For: keepTime}})
			}
			for i := range 20 {
				w.mustPropose(group, fmt.Sprint("more", i))
			}
			w.idle(2 * time.Minute) // The nodes flush and compact their logs.
			test.action(w)
			for id, n := range w.nodes {
				entries, _, err := n.host.Applied(group, lastStored, 0 /* term */, 1<<20 /* bytesMax */)
				lost := errors.Is(err, ErrCompacted)
				isKept := err == nil && len(entries) >= 20
				if lost != test.wantLost || (!lost && !isKept) {
					t.Errorf("node %d: Applied returned %d entries and error %v; entries should be compacted: %v", id, len(entries), err, test.wantLost)
				}
			}
		})
	}
}

// TestWhatArchivesNeed checks which part of a log is kept if several archives have stored different parts of it.
func TestWhatArchivesNeed(t *testing.T) {
	now := time.Now()
	storedThrough := func(index raft.Index) map[raft.GroupID]raft.Index { return map[raft.GroupID]raft.Index{2: index} }
	for _, test := range []struct {
		name string
		logs []nodeinfo.KeptLog
		// want is the first entry that must be kept, or 0 for none. The log starts at entry 10, and ten minutes have
		// passed since the call to KeepLogs.
		want raft.Index
	}{
		{"there are no archives", nil, 0},
		{"the archive that is further behind decides", []nodeinfo.KeptLog{{After: storedThrough(50), For: time.Hour}, {After: storedThrough(40), For: time.Hour}}, 41},
		{"the time for one archive has run out", []nodeinfo.KeptLog{{After: storedThrough(50), For: time.Hour}, {After: storedThrough(40), For: time.Minute}}, 51},
		{"the entries that one archive needs are already compacted", []nodeinfo.KeptLog{{After: storedThrough(50), For: time.Hour}, {After: storedThrough(8), For: time.Hour}}, 51},
		{"the group is new, or the node was restarted", []nodeinfo.KeptLog{{After: storedThrough(50), For: time.Hour}, {After: nil, For: time.Hour}}, 10},
	} {
		k := &keptLogs{now, test.logs}
		if got := k.firstNeeded(2, 10 /* first */, now.Add(10*time.Minute)); got != test.want {
			t.Errorf("%s: the log is kept from entry %d on, want %d", test.name, got, test.want)
		}
		if got := k.firstNeeded(raft.ConfigGroup, 10 /* first */, now); got != 0 {
			t.Errorf("%s: the log of the config group is kept from %d on", test.name, got)
		}
	}
}
