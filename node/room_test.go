package node

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestLevelOfMajority checks that a group accepts writes as long as a majority of its
// voters has disk space.
func TestLevelOfMajority(t *testing.T) {
	const r, l, o = disk.Roomy, disk.Low, disk.Out
	for _, c := range []struct {
		name   string
		levels []disk.Level
		want   disk.Level
	}{
		{"a group that is not in the map", nil, r},
		{"one replica", []disk.Level{l}, l},
		{"one full disk of three", []disk.Level{o, r, r}, r},
		{"two full disks of three", []disk.Level{r, l, o}, l},
		{"two full disks of five", []disk.Level{o, r, l, r, r}, r},
		{"three full disks of five", []disk.Level{o, r, l, r, l}, l},
		{"a full disk and a dead node: both others are needed", []disk.Level{r, l, levelSilent}, l},
		{"a dead node of three", []disk.Level{levelSilent, r, r}, r},
		{"most nodes are silent, so space is not the problem", []disk.Level{levelSilent, l, levelSilent}, levelSilent},
		{"two replicas", []disk.Level{r, l}, l},
	} {
		if got := levelOfMajority(c.levels); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
	}
}

// TestFullDisksTakeSmallEntries checks that a node with a full disk accepts small entries.
// Without a new leader's first entry nothing could be read after a restart, and without
// deletes no space could be freed.
func TestFullDisksTakeSmallEntries(t *testing.T) {
	appendOf := func(sizes ...int) raft.Message {
		a := &raft.AppendEntries{}
		for _, size := range sizes {
			a.Entries = append(a.Entries, raft.Entry{Data: make([]byte, size)})
		}
		return raft.Message{Body: a}
	}
	for _, m := range []raft.Message{appendOf(), appendOf(0), appendOf(100, 100), {Body: &raft.RequestVote{}}} {
		if isLargeAppend(m) {
			t.Errorf("%+v is dropped", m.Body)
		}
	}
	if !isLargeAppend(appendOf(smallAppendBytes/2, smallAppendBytes/2, 1)) {
		t.Error("a large append does not count as large")
	}
}

// TestFullGroupsTakeDeletes checks that a group whose majority is full accepts large
// messages. A leader sends many deletes in one message. If the majority dropped it, no
// space could be freed.
func TestFullGroupsTakeDeletes(t *testing.T) {
	const roomy, full raft.GroupID = 2, 3
	largeEntries := []raft.Entry{{Data: make([]byte, smallAppendBytes+1)}}
	var ms []raft.Message
	for _, group := range []raft.GroupID{roomy, full} {
		ms = append(ms, raft.Message{Group: group, Body: &raft.AppendEntries{Entries: largeEntries}}, raft.Message{Group: group, Body: &raft.AppendEntries{}})
	}
	var taken []raft.GroupID
	for _, m := range withoutLargeAppends(ms, func(id raft.GroupID) bool { return id == roomy }) {
		taken = append(taken, m.Group)
	}
	if want := []raft.GroupID{roomy, full, full}; !slices.Equal(taken, want) {
		t.Errorf("messages of groups %d are taken, want %d", taken, want)
	}
	if len(ms) != 4 || ms[0].Group != roomy {
		t.Error("the transport's messages were changed")
	}
}
