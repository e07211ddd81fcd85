package diskspace

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestLevelOfMajority checks that a group accepts writes as long as a majority of its
// voters has disk space.
func TestLevelOfMajority(t *testing.T) {
	const roomy, low, full = disk.SpaceAmple, disk.SpaceLow, disk.SpaceExhausted
	for _, c := range []struct {
		name   string
		levels []disk.Level
		want   disk.Level
	}{
		{"a group that is not in the map", nil, roomy},
		{"one replica", []disk.Level{low}, low},
		{"one full disk of three", []disk.Level{full, roomy, roomy}, roomy},
		{"two full disks of three", []disk.Level{roomy, low, full}, low},
		{"two full disks of five", []disk.Level{full, roomy, low, roomy, roomy}, roomy},
		{"three full disks of five", []disk.Level{full, roomy, low, roomy, low}, low},
		{"a full disk and a dead node: the majority needs the full disk", []disk.Level{roomy, low, diskLevelSilent}, low},
		{"a dead node of three", []disk.Level{diskLevelSilent, roomy, roomy}, roomy},
		{"most nodes are silent, so space is not the problem", []disk.Level{diskLevelSilent, low, diskLevelSilent}, diskLevelSilent},
		{"two replicas", []disk.Level{roomy, low}, low},
	} {
		if got := diskLevelOfMajority(c.levels); got != c.want {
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
	var keptGroups []raft.GroupID
	for _, m := range withoutLargeAppends(ms, func(id raft.GroupID) bool { return id == roomy }) {
		keptGroups = append(keptGroups, m.Group)
	}
	if want := []raft.GroupID{roomy, full, full}; !slices.Equal(keptGroups, want) {
		t.Errorf("messages of groups %d are taken, want %d", keptGroups, want)
	}
	if len(ms) != 4 || ms[0].Group != roomy {
		t.Error("the transport's messages were changed")
	}
}
