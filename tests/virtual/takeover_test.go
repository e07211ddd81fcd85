package virtual

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
)

// takeOver runs a take-over in the background.
func (r *regions) takeOver(acceptLoss bool) *job {
	f := r.follower()
	return startJob(r.t, func(ctx context.Context) error {
		_, err := f.TakeOver(ctx, acceptLoss)
		return err
	})
}

// TestAFrozenBackupIsNoFrozenArchive: the follower passes over it, so it would lose the last writes.
func TestAFrozenBackupIsNoFrozenArchive(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		t, ctx, at := r.t, r.t.Context(), r.place()
		archive := r.archive(r.primary)
		r.follow()
		r.catchesUp()
		archive.stop()
		command(t, r.primary.Client(), "SET", "later", "v")
		succeeds(t, backup.Freeze(ctx, backupNodes{r.primary}))
		takeOver := r.takeOver(false)
		time.Sleep(time.Second)
		record, err := backup.Create(ctx, backupNodes{r.primary}, at, backup.Options{})
		succeeds(t, err)
		succeeds(t, backup.Save(ctx, at, record))
		if err := takeOver.wait(); !errors.Is(err, backup.ErrNotFrozen) {
			t.Errorf("the take-over has ended with %v", err)
		}
	})
}

// TestAnAbandonedStandbyHasNotTakenOver, although the place is claimed for it.
func TestAnAbandonedStandbyHasNotTakenOver(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		t, ctx := r.t, r.t.Context()
		r.archive(r.primary)
		follower := r.follow()
		r.catchesUp()
		follower.stop()
		takeOver := r.takeOver(true)
		time.Sleep(time.Second)
		takeOver.stop()
		if err := takeOver.wait(); !strings.Contains(fmt.Sprint(err), "do not undo the freeze") {
			t.Errorf("an interrupted take-over has ended with %v", err)
		}
		closed, err := backup.Closed(ctx, backupNodes{r.standby})
		succeeds(t, err)
		succeeds(t, backup.Abandon(ctx, closed.GetName(), backupNodes{r.standby}))
		if err := r.takeOver(true).wait(); !strings.Contains(fmt.Sprint(err), "was abandoned") {
			t.Errorf("the next one has ended with %v", err)
		}
	})
}

// TestATakeOverNamesADamagedRecord, and succeeds without it. It can be repeated then.
func TestATakeOverNamesADamagedRecord(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		t, ctx, at := r.t, r.t.Context(), r.place()
		archive, follower := r.archive(r.primary), r.follow()
		r.catchesUp()
		follower.stop()
		time.Sleep(2 * time.Second)
		archive.stop()
		records, err := backup.Records(ctx, at)
		succeeds(t, err)
		last := records[len(records)-1]
		succeeds(t, os.Remove(filepath.Join(r.dir, last.Groups[0].Log[0].Pieces[0])))
		r.follow()
		takeOver := r.takeOver(true)
		time.Sleep(10 * time.Second)
		takeOver.stop()
		if err := takeOver.wait(); !strings.Contains(fmt.Sprint(err), last.Name) {
			t.Fatalf("the take-over has ended with %v", err)
		}
		succeeds(t, at.Delete(ctx, last.Name))
		for range 2 {
			succeeds(t, r.takeOver(true).wait())
		}
	})
}
