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

// TestGoingBackToTimesOfWrongClocks runs an archive while all clocks are two hours ahead, and after they were
// corrected. Each real time must map to the data that the cluster held at that time.
func TestGoingBackToTimesOfWrongClocks(t *testing.T) {
	s := newClockTest(t, clusterOptions{ahead: 2 * time.Hour})
	dir := filepath.Join(t.TempDir(), "backups")
	archive := s.cluster.startArchive(dir)
	var archivedUntil time.Time
	// waitRecord waits for the archive's next record.
	waitRecord := func() {
		t.Helper()
		wait.NoError(t, func() error {
			spans, err := s.cluster.archived(dir)
			if err != nil {
				return err
			}
			if spans[len(spans)-1].Until.Equal(archivedUntil) {
				return errors.New("the archive has saved nothing new")
			}
			archivedUntil = spans[len(spans)-1].Until
			return nil
		})
	}
	waitRecord()
	var times []time.Time // a time after each write
	for i := range 8 {
		if i == 4 {
			s.setClocks(0)
		}
		s.must(s.redis[0].Set(t.Context(), fmt.Sprint("step-", i), "x", 0).Err())
		// Wait for four records. The first may have begun before the write, and the last must end before the next
		// write.
		for n := range 4 {
			waitRecord()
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
