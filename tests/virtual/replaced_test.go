package virtual

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// freezesWithin is the time within which a replaced primary must be frozen, once its archive reaches the location.
const freezesWithin = 30 * time.Second

var locationKey = []byte("a key of more than thirty-two bytes")

// startFollowing starts an archive and a follow process, and waits until the standby has the key "first".
func (r *regions) startFollowing() (archive, follower *job) {
	mustRunCommand(r.t, r.primary.Client(), "SET", "first", "v")
	archive, follower = r.startArchive(r.primary), r.startFollower()
	r.waitCaughtUp()
	return archive, follower
}

// acceptsWrites reports whether any group of a cluster acknowledges a write.
func acceptsWrites(t *testing.T, c *nodetest.Cluster) bool {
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

// waitPrimaryRetired waits until the primary knows that it has been replaced, and refuses writes.
func (r *regions) waitPrimaryRetired() {
	r.t.Helper()
	began := time.Now()
	wait.For(r.t, "the old primary is frozen", func() bool {
		_, text := r.primary.HTTPGet(0, "/servingz")
		return strings.Contains(text, "has replaced it") && !acceptsWrites(r.t, r.primary)
	})
	if took := time.Since(began); took > freezesWithin {
		r.t.Errorf("the old primary was frozen after %v, want at most %v", took, freezesWithin)
	}
}

// undoFreeze undoes a freeze of the primary.
func (r *regions) undoFreeze(o standby.ThawOptions) error {
	return standby.Thaw(r.t.Context(), backupNodes{r.primary}, o)
}

func (r *regions) freeze() { mustSucceed(r.t, standby.Freeze(r.t.Context(), backupNodes{r.primary})) }

func (r *regions) backUpPrimary(o backup.Options) error {
	_, err := backup.Create(r.t.Context(), backupNodes{r.primary}, r.repo(), o)
	return err
}

// TestAReplacedPrimaryFreezesWhenItReturns checks that an old primary freezes when it comes back, even though its
// successor's archive holds the location's lock.
func TestAReplacedPrimaryFreezesWhenItReturns(t *testing.T) {
	for name, comeBack := range map[string]func(r *regions){
		"archive after the nodes": func(r *regions) {
			r.primary.Start(0)
			r.primary.WaitReady(0)
			failsWith(r.t, r.startArchive(r.primary).wait(), "frozen now")
		},
		"archive before the nodes": func(r *regions) {
			r.startArchive(r.primary)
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
			mustSucceed(r.t, backup.EndArchive(r.t.Context(), backupNodes{r.primary}, r.dir))
		},
		"after another switch": func(r *regions) {
			current, err := r.repo().Ownership(r.t.Context())
			mustSucceed(r.t, err)
			mustSucceed(r.t, r.repo().SwapOwnership(r.t.Context(), current, repository.Ownership{ID: "third", Replaces: current.ID}))
			r.primary.Start(0)
			r.startArchive(r.primary)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inRegions(t, 1 /* nodes */, func(r *regions) {
				archive, _ := r.startFollowing()
				archive.stop()
				r.primary.Kill(0)
				mustSucceed(r.t, r.takeOver(true /* acceptLoss */).wait())
				r.startArchive(r.standby)
				comeBack(r)
				r.waitPrimaryRetired()
				r.freeze()
				failsWith(r.t, r.undoFreeze(standby.ThawOptions{}), "has taken over")
				_, err := connTo(r.primary, 0).do("GET", "first")
				failsWith(r.t, err, "has replaced it")
			})
		})
	}
}

// TestAStuckArchiveFreezesItsReplacedCluster checks that an archive freezes its replaced cluster even if it is stuck
// before its next record.
func TestAStuckArchiveFreezesItsReplacedCluster(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		archive, _ := r.startFollowing()
		archive.stop()
		r.startArchiveWith(r.primary, func(ctx context.Context, _ *backup.Record) error {
			<-ctx.Done()
			return ctx.Err()
		})
		mustSucceed(r.t, r.takeOver(true /* acceptLoss */).wait())
		r.waitPrimaryRetired()
	})
}

// TestAFreezeIsNotUndoneAfterATakeOver checks that a freeze cannot be undone after a take-over, even if the archive
// stopped before it learned of the take-over.
func TestAFreezeIsNotUndoneAfterATakeOver(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.key = locationKey
		archive, _ := r.startFollowing()
		r.freeze()
		r.waitCaughtUp()
		archive.stop()
		mustSucceed(r.t, r.takeOver(true /* acceptLoss */).wait())
		failsWith(r.t, r.undoFreeze(standby.ThawOptions{}), "cannot check")
		failsWith(r.t, r.undoFreeze(standby.ThawOptions{Archive: r.location()}), "has taken over")
		r.waitPrimaryRetired()
		mustSucceed(r.t, r.undoFreeze(standby.ThawOptions{AcceptLoss: true}))
		if !acceptsWrites(r.t, r.primary) {
			r.t.Error("the cluster is still frozen")
		}
	})
}

// TestAFreezeIsUndoneWithoutTheLocation undoes a freeze without the key of the backup location, so that the undo cannot
// read it. The undo must succeed only if an archive is running.
func TestAFreezeIsUndoneWithoutTheLocation(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.key = locationKey
		archive, _ := r.startFollowing()
		r.freeze()
		time.Sleep(2 * time.Second)
		mustSucceed(r.t, r.undoFreeze(standby.ThawOptions{}))
		if !acceptsWrites(r.t, r.primary) {
			r.t.Error("the cluster is still frozen")
		}
		// The archive never sees the second freeze, but a standby could take over with a loss.
		archive.stop()
		r.freeze()
		failsWith(r.t, r.undoFreeze(standby.ThawOptions{}), "cannot check", "stays frozen")
		mustSucceed(r.t, r.undoFreeze(standby.ThawOptions{Archive: r.location()}))
	})
}

// TestAnUndoRevokesAClaimThatIsOnItsWay checks that undoing a freeze makes a standby's in-flight claim of the location
// fail. The undo reaches the location either directly or through the archive.
func TestAnUndoRevokesAClaimThatIsOnItsWay(t *testing.T) {
	for name, key := range map[string][]byte{"directly": nil, "through the archive": locationKey} {
		t.Run(name, func(t *testing.T) {
			inRegions(t, 1 /* nodes */, func(r *regions) {
				r.key = key
				r.startArchive(r.primary)
				r.freeze()
				time.Sleep(2 * time.Second)
				ownership, err := r.repo().Ownership(r.t.Context())
				mustSucceed(r.t, err)
				mustSucceed(r.t, r.undoFreeze(standby.ThawOptions{}))
				claim := repository.Ownership{ID: "standby", Replaces: ownership.ID}
				failsWith(r.t, r.repo().SwapOwnership(r.t.Context(), ownership, claim), "in use")
			})
		})
	}
}

// TestThePrimaryGoesOnAfterItsStandbyWasAbandoned abandons a standby in the middle of a take-over. The primary must be
// able to serve again.
func TestThePrimaryGoesOnAfterItsStandbyWasAbandoned(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		archive, follower := r.startFollowing()
		follower.stop()
		takeOver := r.takeOver(true /* acceptLoss */)
		failsWith(r.t, archive.wait(), "frozen now")
		takeOver.stop()
		mustSucceed(r.t, r.abandon(backup.Location{}, false /* acceptLoss */))
		failsWith(r.t, r.undoFreeze(standby.ThawOptions{}), "has taken over")
		failsWith(r.t, r.backUpPrimary(backup.Options{TakeOver: true}), "may have newer writes")
		failsWith(r.t, r.takeOver(true /* acceptLoss */).wait(), "was abandoned")
		mustSucceed(r.t, r.backUpPrimary(backup.Options{TakeOver: true}))
		mustSucceed(r.t, r.undoFreeze(standby.ThawOptions{}))
		if !acceptsWrites(r.t, r.primary) {
			r.t.Error("the primary is still frozen")
		}
	})
}

// TestAnArchiveThatCannotFreezeIsNamed checks the warnings about an archive that lacks the rights to freeze its
// cluster. Both the follow process and the take-over must warn.
func TestAnArchiveThatCannotFreezeIsNamed(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		save := r.saver()
		r.startArchiveWith(r.primary, func(ctx context.Context, record *backup.Record) error {
			record.CannotFreeze = true
			return save(ctx, record)
		})
		r.startFollower()
		r.waitCaughtUp()
		result, err := r.newFollower().TakeOver(r.t.Context(), r.takeOverOptions(true /* acceptLoss */))
		mustSucceed(r.t, err)
		if r.countPrinted("could not freeze the primary") != 1 || !strings.Contains(fmt.Sprint(result.Warnings), "lacks the rights") {
			r.t.Errorf("the take-over warns of %q; want a warning about missing rights from it and from the follow process", result.Warnings)
		}
	})
}

// TestANewLocationOfTheSameNameFreezesTheOldPrimary recreates a lost location under the same name. The old primary
// must freeze, whichever cluster's archive reaches the location first.
func TestANewLocationOfTheSameNameFreezesTheOldPrimary(t *testing.T) {
	for _, oldIsFirst := range []bool{true, false} {
		t.Run(fmt.Sprint(oldIsFirst), func(t *testing.T) {
			inRegions(t, 1 /* nodes */, func(r *regions) {
				archive, _ := r.startFollowing()
				archive.stop()
				r.loseLocation()
				mustSucceed(r.t, r.takeOver(true /* acceptLoss */).wait())
				clusters := []*nodetest.Cluster{r.standby, r.primary}
				if oldIsFirst {
					slices.Reverse(clusters)
				}
				for _, c := range clusters {
					r.startArchive(c)
				}
				r.waitPrimaryRetired()
			})
		})
	}
}

// TestADrillDoesNotStopThePrimary checks that a take-over from a copy of the location does not affect the primary,
// even if the standby is pointed at the real location afterwards.
func TestADrillDoesNotStopThePrimary(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		archive, _ := r.startFollowing()
		archive.stop()
		mustSucceed(r.t, r.takeOver(true /* acceptLoss */).wait())
		r.dir = r.t.TempDir()
		r.startArchive(r.primary)
		failsWith(r.t, r.startArchive(r.standby).wait(), "belong to another cluster")
		failsWith(r.t, r.takeOver(false /* acceptLoss */).wait(), "not a standby")
	})
}

// TestNoPlannedTakeOverFromAReplacedPrimary checks that a planned take-over is refused if another cluster has replaced
// the primary through a second location. The primary is frozen, and the first location knows nothing of the successor.
func TestNoPlannedTakeOverFromAReplacedPrimary(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.startFollowing()
		second := &regions{t: r.t, primary: r.primary, dir: r.t.TempDir()}
		second.startArchive(r.primary).stop()
		r.freeze()
		current, err := second.repo().Ownership(r.t.Context())
		mustSucceed(r.t, err)
		mustSucceed(r.t, second.repo().SwapOwnership(r.t.Context(), current, repository.Ownership{ID: "third", Replaces: current.ID}))
		mustSucceed(r.t, backup.EndArchive(r.t.Context(), backupNodes{r.primary}, second.dir))
		failsWith(r.t, r.takeOver(false /* acceptLoss */).wait(), "cluster third has replaced it")
	})
}

// TestTakingTheLocationBackFreezesTheSuccessor checks that the successor freezes if the old primary takes the location
// back, so that only one cluster accepts writes.
func TestTakingTheLocationBackFreezesTheSuccessor(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.startFollowing()
		mustSucceed(r.t, r.takeOver(true /* acceptLoss */).wait())
		r.waitPrimaryRetired()
		successor := r.startArchive(r.standby)
		mustSucceed(r.t, r.backUpPrimary(backup.Options{TakeOver: true, AcceptLoss: true}))
		mustSucceed(r.t, r.undoFreeze(standby.ThawOptions{}))
		failsWith(r.t, successor.wait(), "frozen now")
		failsWith(r.t, r.takeOver(true /* acceptLoss */).wait(), "not a standby")
	})
}
