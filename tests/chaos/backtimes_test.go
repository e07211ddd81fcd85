//go:build chaos

package chaos

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestGoingBackToTimesOfWrongClocks: an archive runs while all clocks are two hours ahead, and after they were put right. Each real time
// leads to what the cluster held then.
func TestGoingBackToTimesOfWrongClocks(t *testing.T) {
	s := newClockStory(t, clusterOptions{ahead: 2 * time.Hour})
	dir := filepath.Join(t.TempDir(), "backups")
	archive := s.cluster.startArchive(dir)
	var last time.Time
	saved := func() { // waits for the next record
		t.Helper()
		wait.NoError(t, func() error {
			all, err := s.cluster.archived(dir)
			if err != nil {
				return err
			}
			if all[len(all)-1].Until.Equal(last) {
				return errors.New("the archive has saved nothing new")
			}
			last = all[len(all)-1].Until
			return nil
		})
	}
	saved()
	var times []time.Time // after each write
	for i := range 8 {
		if i == 4 {
			s.setClocks(0)
		}
		s.must(s.redis[0].Set(t.Context(), fmt.Sprint("step-", i), "x", 0).Err())
		for n := range 4 { // the first record may have been begun before the write, and the last one ends before the next write
			saved()
			if n == 1 {
				times = append(times, time.Now())
			}
		}
	}
	archive.Terminate(wait.Deadline)
	for i, at := range times {
		if keys := s.cluster.keysAt(dir, at); keys != i+1 {
			t.Errorf("at %v there are %d keys, want %d", at, keys, i+1)
		}
	}
	s.cluster.MustVerify()
}
