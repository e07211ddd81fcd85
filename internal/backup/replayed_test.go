package backup

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestWhichRecordsContinueAReplayedCluster checks that a record continues a replayed cluster only if
// it skips no entry of any group.
func TestWhichRecordsContinueAReplayedCluster(t *testing.T) {
	m := &ReplayedCluster{Last: &Record{Shards: 4},
		logs: map[raft.GroupID]*replayedLog{2: {lastIndex: 10}, 3: {lastIndex: 5, ended: true}}}
	next := Group{ID: 2, After: 10, Last: 12}
	for _, c := range []struct {
		name   string
		groups []Group
		want   bool
	}{
		{"the next record", []Group{next}, true},
		{"a record that is joined with earlier ones", []Group{{ID: 2, After: 3, Last: 12}, {ID: 3, After: 1, Last: 5, Ended: true}},
			true},
		{"a new group with all its log", []Group{next, {ID: 4, Last: 3}}, true},
		{"a new group without its beginning", []Group{next, {ID: 4, After: 1, Last: 3}}, false},
		{"an entry is missing", []Group{{ID: 2, After: 11, Last: 12}}, false},
		{"the log went back", []Group{{ID: 2, After: 3, Last: 9}}, false},
		{"the group was copied anew", []Group{{ID: 2, After: 10, Last: 12, State: repository.Stream{Bytes: 1}}}, false},
		{"a group is gone without the end of its log", []Group{{ID: 4, Last: 3}}, false},
	} {
		if got := m.isContinuedBy(&Record{Cut: 200, Shards: 4, Groups: c.groups}); got != c.want {
			t.Errorf("%s: isContinuedBy returned %v, want the opposite", c.name, got)
		}
	}
}
