//go:build long

package virtual

import (
	"context"
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestLongThePrimaryIsLostAtAnyTime repeats TestATakeOverAfterALossHasWholeTransactions at 20 different times. Some
// runs also lose the follow process or the location.
func TestLongThePrimaryIsLostAtAnyTime(t *testing.T) {
	for i := range 20 {
		extraWait := time.Duration(i) * 173 * time.Millisecond
		t.Run(fmt.Sprint(extraWait), func(t *testing.T) {
			inRegions(t, 3 /* nodes */, func(r *regions) { loseThePrimary(r, loss(i%3), extraWait) })
		})
	}
}

// TestLongATakeOverAfterALossChangesTheHash loses a primary whose standby has the other hash, with each kind of loss.
func TestLongATakeOverAfterALossChangesTheHash(t *testing.T) {
	for _, hashes := range [][2]string{{"xxhash", "slots"}, {"slots", "xxhash"}} {
		for _, lostParts := range []loss{followerSurvives, followerIsLost, locationIsLost} {
			t.Run(fmt.Sprintf("%s to %s, loss %d", hashes[0], hashes[1], lostParts), func(t *testing.T) {
				inRegionsWith(t, 3 /* nodes */, hashes[0], hashes[1], func(r *regions) { loseThePrimary(r, lostParts, 0 /* extraWait */) })
			})
		}
	}
}

// TestLongAFollowerKeepsUpWithNewGroups checks that the follow process handles added and removed groups without
// starting over.
func TestLongAFollowerKeepsUpWithNewGroups(t *testing.T) {
	inRegions(t, 3 /* nodes */, func(r *regions) {
		t := r.t
		r.startArchive(r.primary)
		r.startFollower()
		transfers := startBank(t, r.primary)
		for i, change := range []*flotillav1.ChangeClusterRequest{
			{Change: &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: 1}},
			{Change: &flotillav1.ChangeClusterRequest_RemoveGroup{RemoveGroup: 2}},
		} {
			_, err := r.primary.ClusterClient(0).ChangeCluster(t.Context(), change)
			mustSucceed(t, err)
			groups := 4 - i
			wait.For(t, "the groups have changed", func() bool { return len(r.primary.Map().GetGroups()) == 1+groups })
			r.primary.Settle()
			r.waitCaughtUp()
		}
		transfers.stop()
		r.switchOver()
		if n := r.countPrinted("follows it") + r.countPrinted("WARNING"); n != 1 {
			t.Errorf("the follower has started a copy or repaired the standby %d times, want once", n)
		}
	})
}

// TestLongAFollowerBeginsAnewAfterAGap deletes records that the follow process needs, so that it has to start over.
func TestLongAFollowerBeginsAnewAfterAGap(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx, kv := r.t, r.t.Context(), r.primary.Client()
		mustRunCommand(t, kv, "MSET", "deleted", 1, "kept", 2)
		archive := r.startArchive(r.primary)
		r.startFollower()
		r.waitCaughtUp()
		archive.stop()
		mustRunCommand(t, kv, "DEL", "deleted")
		mustRunCommand(t, kv, "SET", "new", 3)
		time.Sleep(20 * time.Second)
		repo := r.repo()
		record, err := backup.Create(ctx, backupNodes{r.primary}, repo, backup.Options{})
		mustSucceed(t, err)
		names, err := repo.Names(ctx)
		mustSucceed(t, err)
		mustSucceed(t, backup.Save(ctx, repo, record))
		mustSucceed(t, repo.Delete(ctx, names...))
		r.startArchive(r.primary)
		wait.For(t, "the follower has begun anew", func() bool { return r.countPrinted("follows it") == 2 })
		r.switchOver()
	})
}

// TestLongAStandbyIsGivenUp abandons a standby. Its keys must be deleted, it must serve, and its follow process must
// exit.
func TestLongAStandbyIsGivenUp(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx := r.t, r.t.Context()
		mustRunCommand(t, r.primary.Client(), "SET", "key", "v")
		r.startArchive(r.primary)
		follower := r.startFollower()
		r.waitCaughtUp()
		closure, err := backup.FirstClosedState(ctx, backupNodes{r.standby})
		if err != nil || closure.GetReason() != flotillav1.Closure_FOLLOW {
			t.Fatalf("the standby's closure is %v (error %v), want the reason FOLLOW", closure, err)
		}
		mustSucceed(t, r.abandon(backup.Location{}, false /* acceptLoss */))
		if err, contents := follower.wait(), dumpAll(t, r.standby); err == nil || len(contents) > 0 {
			t.Errorf("the follow process ended with %v, and the cluster has %v; want an error and no keys", err, contents)
		}
		mustRunCommand(t, r.standby.Client(), "SET", "own", "v")
		if err := r.startFollower().wait(); err == nil {
			t.Error("a cluster with keys has become a standby")
		}
		mustRunCommand(t, r.standby.Client(), "MSET", "a", 1, "b", 2, "c", 3, "d", 4)
	})
}

// TestLongATakeOverGoesBackBehindTheHeldClock has a take-over roll back to a time before the standby's clock. The
// follow process holds that clock back, so that keys do not expire too early. But this rollback goes so far that a key
// which existed at its target time has already expired at the standby.
func TestLongATakeOverGoesBackBehindTheHeldClock(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx, repo := r.t, r.t.Context(), r.repo()
		mustRunCommand(t, r.primary.Client(), "SET", "expires", "v", "EX", 10)
		mustRunCommand(t, r.primary.Client(), "SET", "stays", "v")
		archive, follower := r.startArchive(r.primary), r.startFollower()
		time.Sleep(backup.ClockMargin + 20*time.Second)
		follower.stop()
		archive.stop()
		records, err := backup.LoadRecords(ctx, repo)
		mustSucceed(t, err)
		mustSucceed(t, repo.Delete(ctx, records[2].Name))
		failsWith(t, r.takeOver(true /* acceptLoss */).wait(), "the only copy")
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		_, err = r.newFollower().TakeOver(ctx, standby.TakeOverOptions{AcceptLoss: true, AllowRollback: true})
		mustSucceed(t, err)
		if contents := dumpAll(t, r.standby); len(contents) != 1 || contents["stays"] == "" {
			t.Errorf("the standby has %v, want only the key \"stays\"", contents)
		}
	})
}

func TestLongRandomSwitches(t *testing.T) { randomSwitches(t, 3 /* first */, 200 /* seeds */) }
