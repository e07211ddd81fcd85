package virtual

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/backup"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// freezesWithin is how soon a replaced primary is frozen once its archive reaches the location.
const freezesWithin = 30 * time.Second

var locationKey = []byte("a key of more than thirty-two bytes")

// followed starts an archive and a follower, and waits until the standby has the key "first".
func (r *regions) followed() (archive, follower *job) {
	command(r.t, r.primary.Client(), "SET", "first", "v")
	archive, follower = r.archive(r.primary), r.follow()
	r.catchesUp()
	return archive, follower
}

// takesWrites reports whether a cluster acknowledges a write to any of its groups.
func takesWrites(t *testing.T, c *nodetest.Cluster) bool {
	kv := c.Client()
	defer kv.Close()
	for i := range 8 {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		_, err := kv.Put(ctx, fmt.Sprint("probe", i), nil)
		cancel()
		if err == nil {
			return true
		}
	}
	return false
}

// primaryIsRetired waits until the primary knows that it has been replaced, and takes no writes.
func (r *regions) primaryIsRetired() {
	r.t.Helper()
	began := time.Now()
	wait.For(r.t, "the old primary is frozen", func() bool {
		_, text := r.primary.Get(0, "/servingz")
		return strings.Contains(text, "has replaced it") && !takesWrites(r.t, r.primary)
	})
	if took := time.Since(began); took > freezesWithin {
		r.t.Errorf("the old primary was frozen after %v", took)
	}
}

func (r *regions) undo(o backup.ThawOptions) error {
	return backup.Thaw(r.t.Context(), backupNodes{r.primary}, o)
}

func (r *regions) freeze() { succeeds(r.t, backup.Freeze(r.t.Context(), backupNodes{r.primary})) }

func (r *regions) backUpPrimary(o backup.Options) error {
	_, err := backup.Create(r.t.Context(), backupNodes{r.primary}, r.place(), o)
	return err
}

// TestAReplacedPrimaryFreezesWhenItReturns, although its successor's archive holds the lock.
func TestAReplacedPrimaryFreezesWhenItReturns(t *testing.T) {
	for name, comeBack := range map[string]func(r *regions){
		"archive after the nodes": func(r *regions) {
			r.primary.Start(0)
			r.primary.WaitReady(0)
			failsWith(r.t, r.archive(r.primary).wait(), "frozen now")
		},
		"archive before the nodes": func(r *regions) {
			r.archive(r.primary)
			time.Sleep(15 * time.Second)
			r.primary.Start(0)
		},
		"backup with --take-over": func(r *regions) {
			r.primary.Start(0)
			r.primary.WaitReady(0)
			failsWith(r.t, r.backUpPrimary(backup.Options{TakeOver: true}), "may have newer writes")
		},
		"end of the archive": func(r *regions) {
			r.primary.Start(0)
			r.primary.WaitReady(0)
			succeeds(r.t, backup.EndArchive(r.t.Context(), backupNodes{r.primary}, r.dir))
		},
		"after another switch": func(r *regions) {
			current, err := r.place().Ownership(r.t.Context())
			succeeds(r.t, err)
			succeeds(r.t, r.place().SwapOwnership(r.t.Context(), current, repository.Ownership{ID: "third", Replaces: current.ID}))
			r.primary.Start(0)
			r.archive(r.primary)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inRegions(t, 1, func(r *regions) {
				archive, _ := r.followed()
				archive.stop()
				r.primary.Kill(0)
				succeeds(r.t, r.takeOver(true).wait())
				r.archive(r.standby)
				comeBack(r)
				r.primaryIsRetired()
				r.freeze()
				failsWith(r.t, r.undo(backup.ThawOptions{}), "has taken over")
				_, err := connTo(r.primary, 0).do("GET", "first")
				failsWith(r.t, err, "has replaced it")
			})
		})
	}
}

// TestAStuckArchiveFreezesItsReplacedCluster: the archive does not get as far as its next record.
func TestAStuckArchiveFreezesItsReplacedCluster(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		archive, _ := r.followed()
		archive.stop()
		r.archiveWith(r.primary, func(ctx context.Context, _ *backup.Record) error {
			<-ctx.Done()
			return ctx.Err()
		})
		succeeds(r.t, r.takeOver(true).wait())
		r.primaryIsRetired()
	})
}

// TestAFreezeIsNotUndoneAfterATakeOver, even if the archive has ended before it learned of that.
func TestAFreezeIsNotUndoneAfterATakeOver(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		r.key = locationKey
		archive, _ := r.followed()
		r.freeze()
		r.catchesUp()
		archive.stop()
		succeeds(r.t, r.takeOver(true).wait())
		failsWith(r.t, r.undo(backup.ThawOptions{}), "cannot check")
		failsWith(r.t, r.undo(backup.ThawOptions{Archive: r.location()}), "has taken over")
		r.primaryIsRetired()
		succeeds(r.t, r.undo(backup.ThawOptions{AcceptLoss: true}))
		if !takesWrites(r.t, r.primary) {
			r.t.Error("the cluster is still frozen")
		}
	})
}

// TestAFreezeIsUndoneWithoutTheLocation, as scripts do that have no access to it.
func TestAFreezeIsUndoneWithoutTheLocation(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		r.key = locationKey
		archive, _ := r.followed()
		warnings := 0
		o := backup.ThawOptions{Warn: func(string) error {
			warnings++
			return nil
		}}
		for want := range 2 { // The second time, the archive has never seen the freeze.
			r.freeze()
			time.Sleep(2 * time.Second)
			succeeds(r.t, r.undo(o))
			if warnings != want || !takesWrites(r.t, r.primary) {
				r.t.Errorf("%d warnings, want %d and a cluster that serves", warnings, want)
			}
			archive.stop()
		}
	})
}

// TestAnUndoRevokesAClaimThatIsOnItsWay, directly or through the archive.
func TestAnUndoRevokesAClaimThatIsOnItsWay(t *testing.T) {
	for name, key := range map[string][]byte{"directly": nil, "through the archive": locationKey} {
		t.Run(name, func(t *testing.T) {
			inRegions(t, 1, func(r *regions) {
				r.key = key
				r.archive(r.primary)
				r.freeze()
				time.Sleep(2 * time.Second)
				seen, err := r.place().Ownership(r.t.Context())
				succeeds(r.t, err)
				succeeds(r.t, r.undo(backup.ThawOptions{}))
				claim := repository.Ownership{ID: "standby", Replaces: seen.ID}
				failsWith(r.t, r.place().SwapOwnership(r.t.Context(), seen, claim), "in use")
			})
		})
	}
}

// TestThePrimaryGoesOnAfterItsStandbyWasAbandoned in the middle of a take-over.
func TestThePrimaryGoesOnAfterItsStandbyWasAbandoned(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		archive, follower := r.followed()
		follower.stop()
		takeOver := r.takeOver(true)
		failsWith(r.t, archive.wait(), "frozen now")
		takeOver.stop()
		succeeds(r.t, r.abandon(backup.Location{}, false))
		failsWith(r.t, r.undo(backup.ThawOptions{}), "has taken over")
		failsWith(r.t, r.backUpPrimary(backup.Options{TakeOver: true}), "may have newer writes")
		failsWith(r.t, r.takeOver(true).wait(), "was abandoned")
		succeeds(r.t, r.backUpPrimary(backup.Options{TakeOver: true}))
		succeeds(r.t, r.undo(backup.ThawOptions{}))
		if !takesWrites(r.t, r.primary) {
			r.t.Error("the primary is still frozen")
		}
	})
}

// TestAnArchiveThatCannotFreezeIsNamed by the follower, long before it matters, and by the take-over.
func TestAnArchiveThatCannotFreezeIsNamed(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		save := r.saver()
		r.archiveWith(r.primary, func(ctx context.Context, record *backup.Record) error {
			record.CannotFreeze = true
			return save(ctx, record)
		})
		r.follow()
		r.catchesUp()
		result, err := r.follower().TakeOver(r.t.Context(), r.options(true))
		succeeds(r.t, err)
		if r.times("could not freeze the primary") != 1 || !strings.Contains(fmt.Sprint(result.Warnings), "lacks the rights") {
			r.t.Errorf("the take-over warns of %q", result.Warnings)
		}
	})
}

// TestANewLocationOfTheSameNameFreezesTheOldPrimary, whichever archive gets there first.
func TestANewLocationOfTheSameNameFreezesTheOldPrimary(t *testing.T) {
	for _, oldIsFirst := range []bool{true, false} {
		t.Run(fmt.Sprint(oldIsFirst), func(t *testing.T) {
			inRegions(t, 1, func(r *regions) {
				archive, _ := r.followed()
				archive.stop()
				r.loseLocation()
				succeeds(r.t, r.takeOver(true).wait())
				order := []*nodetest.Cluster{r.standby, r.primary}
				if oldIsFirst {
					slices.Reverse(order)
				}
				for _, c := range order {
					r.archive(c)
				}
				r.primaryIsRetired()
			})
		})
	}
}

// TestADrillDoesNotStopThePrimary, even if its cluster is pointed at the real location afterwards.
func TestADrillDoesNotStopThePrimary(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		archive, _ := r.followed()
		archive.stop()
		succeeds(r.t, r.takeOver(true).wait())
		r.dir = r.t.TempDir()
		r.archive(r.primary)
		failsWith(r.t, r.archive(r.standby).wait(), "belong to another cluster")
		failsWith(r.t, r.takeOver(false).wait(), "no standby")
	})
}

// TestNoPlannedTakeOverFromAReplacedPrimary, although it is frozen, and this location does not know its successor.
func TestNoPlannedTakeOverFromAReplacedPrimary(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		r.followed()
		second := &regions{t: r.t, primary: r.primary, dir: r.t.TempDir()}
		second.archive(r.primary).stop()
		r.freeze()
		current, err := second.place().Ownership(r.t.Context())
		succeeds(r.t, err)
		succeeds(r.t, second.place().SwapOwnership(r.t.Context(), current, repository.Ownership{ID: "third", Replaces: current.ID}))
		succeeds(r.t, backup.EndArchive(r.t.Context(), backupNodes{r.primary}, second.dir))
		failsWith(r.t, r.takeOver(false).wait(), "cluster third has replaced it")
	})
}

// TestTakingTheLocationBackFreezesTheSuccessor, so that again only one cluster takes writes.
func TestTakingTheLocationBackFreezesTheSuccessor(t *testing.T) {
	inRegions(t, 1, func(r *regions) {
		r.followed()
		succeeds(r.t, r.takeOver(true).wait())
		r.primaryIsRetired()
		successor := r.archive(r.standby)
		succeeds(r.t, r.backUpPrimary(backup.Options{TakeOver: true, AcceptLoss: true}))
		succeeds(r.t, r.undo(backup.ThawOptions{}))
		failsWith(r.t, successor.wait(), "frozen now")
		failsWith(r.t, r.takeOver(true).wait(), "no standby")
	})
}
