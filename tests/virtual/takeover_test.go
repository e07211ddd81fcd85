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

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// takeOver runs a take-over in the background.
func (r *regions) takeOver(acceptLoss bool) *job {
	f := r.newFollower()
	return startJob(r.t, func(ctx context.Context) error {
		_, err := f.TakeOver(ctx, r.takeOverOptions(acceptLoss))
		return err
	})
}

// TestABackupOfAFrozenClusterAllowsNoPlannedTakeOver checks that a backup of a frozen cluster does not allow a planned
// take-over. The follow process skips backups, so the standby would lose the last writes.
func TestABackupOfAFrozenClusterAllowsNoPlannedTakeOver(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx, repo := r.t, r.t.Context(), r.repo()
		archive := r.startArchive(r.primary)
		r.startFollower()
		r.waitCaughtUp()
		archive.stop()
		mustRunCommand(t, r.primary.Client(), "SET", "later", "v")
		mustSucceed(t, standby.Freeze(ctx, backupNodes{r.primary}))
		takeOver := r.takeOver(false /* acceptLoss */)
		for range 2 {
			time.Sleep(time.Second)
			record, err := backup.Create(ctx, backupNodes{r.primary}, repo, backup.Options{})
			mustSucceed(t, err)
			mustSucceed(t, backup.Save(ctx, repo, record))
		}
		if err := takeOver.wait(); !errors.Is(err, standby.ErrNotFrozen) {
			t.Errorf("the take-over ended with %v, want ErrNotFrozen", err)
		}
	})
}

// TestAnAbandonedStandbyHasNotTakenOver checks that an abandoned standby does not count as having taken over, even
// though it has claimed the location.
func TestAnAbandonedStandbyHasNotTakenOver(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx := r.t, r.t.Context()
		r.startArchive(r.primary)
		follower := r.startFollower()
		r.waitCaughtUp()
		follower.stop()
		takeOver := r.takeOver(true /* acceptLoss */)
		time.Sleep(time.Second)
		takeOver.stop()
		if err := takeOver.wait(); !strings.Contains(fmt.Sprint(err), "is claimed for the standby") {
			t.Errorf("an interrupted take-over ended with %v, want a note that the location is claimed", err)
		}
		closure, err := backup.FirstClosedState(ctx, backupNodes{r.standby})
		mustSucceed(t, err)
		mustSucceed(t, backup.Abandon(ctx, closure.GetName(), backupNodes{r.standby}))
		if err := r.takeOver(true /* acceptLoss */).wait(); !strings.Contains(fmt.Sprint(err), "was abandoned") {
			t.Errorf("the next take-over ended with %v, want \"was abandoned\"", err)
		}
	})
}

// TestATakeOverGoesBackBeforeDamage checks that a take-over rolls back to before a damaged record, but only with
// --accept-loss. A repeated take-over must report the same time.
func TestATakeOverGoesBackBeforeDamage(t *testing.T) {
	for name, damage := range map[string]func(dir string, r *backup.Record) error{
		"missing log": func(dir string, r *backup.Record) error {
			return os.Remove(filepath.Join(dir, r.Groups[0].Log[0].Pieces[0]))
		},
		"missing record": func(dir string, r *backup.Record) error {
			return os.Remove(filepath.Join(dir, "records", r.Name))
		},
		"damaged record": func(dir string, r *backup.Record) error {
			return os.Truncate(filepath.Join(dir, "records", r.Name), 10)
		},
	} {
		t.Run(name, func(t *testing.T) { inRegions(t, 1 /* nodes */, func(r *regions) { checkRollback(r, damage) }) })
	}
}

func checkRollback(r *regions, damage func(dir string, r *backup.Record) error) {
	t, ctx, kv := r.t, r.t.Context(), r.primary.Client()
	archive, follower := r.startArchive(r.primary), r.startFollower()
	mustRunCommand(t, kv, "SET", "key", "early")
	time.Sleep(2 * time.Second)
	records, err := backup.LoadRecords(ctx, r.repo())
	mustSucceed(t, err)
	lastIntact := len(records) - 1
	mustRunCommand(t, kv, "SET", "key", "late")
	r.waitCaughtUp()
	follower.stop()
	archive.stop()
	records, err = backup.LoadRecords(ctx, r.repo())
	mustSucceed(t, err)
	mustSucceed(t, damage(r.dir, records[lastIntact+1]))

	interrupted := r.takeOver(true /* acceptLoss */) // gets only as far as claiming the location
	time.Sleep(time.Second)
	interrupted.stop()
	if err := r.takeOver(false /* acceptLoss */).wait(); !strings.Contains(fmt.Sprint(err), "With --accept-loss") {
		t.Fatalf("a take-over that may lose nothing ended with %v, want the advice --accept-loss", err)
	}
	for range 2 {
		result, err := r.newFollower().TakeOver(ctx, r.takeOverOptions(true /* acceptLoss */))
		mustSucceed(t, err)
		last := result.Last
		if want := records[lastIntact].Time(); !last.Time().Equal(want) {
			t.Errorf("the take-over reports that writes after %v are lost, want %v", last.Time(), want)
		}
	}
	if item, err := r.standby.Client().Get(ctx, "key"); string(item.Value) != "early" {
		t.Errorf("the key is %q (error %v), want \"early\"", item.Value, err)
	}
}

// TestADelayedRecordProvesNoFreeze undoes a freeze while the record of that freeze is in flight. The late record must
// not count as proof of a freeze.
func TestADelayedRecordProvesNoFreeze(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx, repo, primary := r.t, r.t.Context(), r.repo(), backupNodes{r.primary}
		archive := r.startArchive(r.primary)
		r.startFollower()
		r.waitCaughtUp()
		archive.stop()
		mustSucceed(t, standby.Freeze(ctx, primary))
		r.startArchiveWith(r.primary, func(ctx context.Context, record *backup.Record) error {
			return errors.Join(tick.Sleep(ctx, 3*time.Second), backup.Save(ctx, repo, record))
		})
		mustSucceed(t, standby.Thaw(ctx, primary, standby.ThawOptions{}))
		mustRunCommand(t, r.primary.Client(), "SET", "later", "v")
		r.switchOver()
	})
}
