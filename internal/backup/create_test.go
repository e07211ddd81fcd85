package backup

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// TestWhatAnArchiveContinues checks that an archive continues from its last record, or from a later backup if the log
// after that record is gone. In the table, "a" is an archive record and "b" a backup. The expected candidates also have
// their positions, counting from 1.
func TestWhatAnArchiveContinues(t *testing.T) {
	for records, want := range map[string]string{"": "", "b": "b1", "bb": "b2", "a": "a1", "aa": "a2", "baa": "a3", "aab": "a2 b3", "aabb": "a2 b4", "aaba": "a4"} {
		var clusterRecords []*Record
		for i, kind := range records {
			clusterRecords = append(clusterRecords, &Record{Name: fmt.Sprintf("%c%d", kind, i+1), Archived: kind == 'a'})
		}
		var got []string
		for _, r := range resumeCandidates(clusterRecords) {
			got = append(got, r.Name)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: %v, want %s", records, got, want)
		}
	}
}

// TestProgressOfStates checks that the expected size is reported only if it is known.
func TestProgressOfStates(t *testing.T) {
	// Both groups have copied 10 bytes, and group 3 is done. The table maps the estimated size of group 2 to the total.
	for size, want := range map[int64]int64{0: 0, 5: 0, 100: 110} {
		got := int64(-1)
		s := series{copiers: map[raft.GroupID]*copier{2: {progress: copyStatus{bytes: 10}}, 3: {progress: copyStatus{bytes: 10, hasState: true}}}}
		s.options.Sizes = map[raft.GroupID]int64{2: size, 3: 7}
		s.options.Progress = func(_, expected int64) { got = expected }
		s.report()
		if got != want {
			t.Errorf("with a size of %d: %d bytes are expected, want %d", size, got, want)
		}
	}
}
