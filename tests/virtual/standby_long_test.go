//go:build long

package virtual

import (
	"context"
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestLongThePrimaryIsLostAtAnyTime repeats TestATakeOverAfterALossHasWholeTransactions at 20 different times. Some
// runs also lose the follow process or the location.
func TestLongThePrimaryIsLostAtAnyTime(t *testing.T) {
	for i := range 20 {
		later := time.Duration(i) * 173 * time.Millisecond
		t.Run(fmt.Sprint(later), func(t *testing.T) {
			inRegions(t, 3, func(r *regions) { loseThePrimary(r, loss(i%3), later) })
		})
	}
}

// TestLongAFollowerKeepsUpWithNewGroups checks that the follow process handles added and removed groups without
// starting over.
func TestLongAFollowerKeepsUpWithNewGroups(t *testing.T) {
	inRegions(t, 3, func(r *regions) {
		t := r.t
		r.archive(r.primary)
		r.follow()
		transfers := startBank(t, r.primary)
		for i, change := range []*flotillav1.ChangeClusterRequest{
			{Change: &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: 1}},
			{Change: &flotillav1.ChangeClusterRequest_RemoveGroup{RemoveGroup: 2}},
		} {
			_, err := r.primary.Operator(0).ChangeCluster(t.Context(), change)
			succeeds(t, err)
			groups := 4 - i
			wait.For(t, "the groups have changed", func() bool { return len(r.primary.Map().GetGroups()) == 1+groups })
			r.primary.Settle()
			r.waitCaughtUp()
		}
		transfers.stop()
		r.switchOver()
		if n := r.printed("follows it") + r.printed("WARNING"); n != 1 {
			t.Errorf("the follower has begun or repaired %d times", n)
		}
	})
}

// TestLongAFollowerBeginsAnewAfterAGap deletes records that the follow process needs, so that it has to start over.
func TestLongAFollowerBeginsAnewAfterAGap(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		t, ctx, kv := r.t, r.t.Context(), r.primary.Client()
		command(t, kv, "MSET", "deleted", 1, "kept", 2)
		archive := r.archive(r.primary)
		r.follow()
		r.waitCaughtUp()
		archive.stop()
		command(t, kv, "DEL", "deleted")
		command(t, kv, "SET", "new", 3)
		time.Sleep(20 * time.Second)
		at := r.repo()
		record, err := backup.Create(ctx, backupNodes{r.primary}, at, backup.Options{})
		succeeds(t, err)
		names, err := at.Names(ctx)
		succeeds(t, err)
		succeeds(t, backup.Save(ctx, at, record))
		succeeds(t, at.Delete(ctx, names...))
		r.archive(r.primary)
		wait.For(t, "the follower has begun anew", func() bool { return r.printed("follows it") == 2 })
		r.switchOver()
	})
}

// TestLongAStandbyIsGivenUp abandons a standby. Its keys must be deleted, it must serve, and its follow process must
// exit.
func TestLongAStandbyIsGivenUp(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		t, ctx := r.t, r.t.Context()
		command(t, r.primary.Client(), "SET", "key", "v")
		r.archive(r.primary)
		follower := r.follow()
		r.waitCaughtUp()
		closed, err := backup.Closed(ctx, backupNodes{r.standby})
		if err != nil || closed.GetReason() != flotillav1.Closure_FOLLOW {
			t.Fatal(closed, err)
		}
		succeeds(t, r.abandon(backup.Location{}, false))
		if err, has := follower.wait(), dumpAll(t, r.standby); err == nil || len(has) > 0 {
			t.Errorf("the follower has ended with %v, and the cluster has %v", err, has)
		}
		command(t, r.standby.Client(), "SET", "own", "v")
		if err := r.follow().wait(); err == nil {
			t.Error("a cluster with keys has become a standby")
		}
		command(t, r.standby.Client(), "MSET", "a", 1, "b", 2, "c", 3, "d", 4)
	})
}

// TestLongATakeOverGoesBackBehindTheHeldClock has a take-over roll back to a time before the standby's held clock.
// Some keys from that time have already expired at the standby.
func TestLongATakeOverGoesBackBehindTheHeldClock(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		t, ctx, at := r.t, r.t.Context(), r.repo()
		command(t, r.primary.Client(), "SET", "expires", "v", "EX", 10)
		command(t, r.primary.Client(), "SET", "stays", "v")
		archive, follower := r.archive(r.primary), r.follow()
		time.Sleep(backup.ClockMargin + 20*time.Second)
		follower.stop()
		archive.stop()
		records, err := backup.Records(ctx, at)
		succeeds(t, err)
		succeeds(t, at.Delete(ctx, records[2].Name))
		failsWith(t, r.takeOver(true).wait(), "the only copy")
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		_, err = r.follower().TakeOver(ctx, backup.TakeOverOptions{AcceptLoss: true, GoBack: true})
		succeeds(t, err)
		if has := dumpAll(t, r.standby); len(has) != 1 || has["stays"] == "" {
			t.Errorf("the standby has %v", has)
		}
	})
}

func TestLongRandomSwitches(t *testing.T) { randomSwitches(t, 3, 200) }
