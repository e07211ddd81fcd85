package virtual

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/backup/standby"
	"github.com/flotilla-kv/flotilla/internal/etcd/virtual"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// loseLocation empties the backup location, even for processes that have it open. No archive may be running.
func (r *regions) loseLocation() {
	r.hiddenDir = r.t.TempDir()
	r.moveFiles(r.dir, r.hiddenDir)
}

func (r *regions) regainLocation() {
	r.moveFiles(r.hiddenDir, r.dir)
	r.hiddenDir = ""
}

func (r *regions) moveFiles(from, to string) {
	synctest.Wait()
	entries, err := os.ReadDir(from)
	mustSucceed(r.t, err)
	for _, e := range entries {
		mustSucceed(r.t, os.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())))
	}
}

func (r *regions) abandon(archive backup.Location, acceptLoss bool) error {
	closure, err := backup.FirstClosedState(r.t.Context(), backupNodes{r.standby})
	if err != nil || closure == nil {
		return err
	}
	return standby.AbandonStandby(r.t.Context(), closure.GetName(), backupNodes{r.standby},
		standby.AbandonOptions{Archive: archive, AcceptLoss: acceptLoss})
}

func (r *regions) wantKeyAtStandby(key string) {
	r.t.Helper()
	if _, err := r.standby.Client().Get(r.t.Context(), key); err != nil {
		r.t.Fatalf("cannot read the key %s at the standby: %v", key, err)
	}
}

// TestATakeOverWithoutTheLocationHasWholeTransactions checks that a take-over without the backup location has no
// partial transactions, provided that the follow process still runs.
func TestATakeOverWithoutTheLocationHasWholeTransactions(t *testing.T) {
	inRegions(t, 3 /* nodes */, func(r *regions) { loseThePrimary(r, locationIsLost, 0 /* extraWait */) })
}

// TestTheLastCopyOpens checks that a standby with the only remaining copy can be opened, and cannot be abandoned. When
// the location returns, the old primary must still get frozen.
func TestTheLastCopyOpens(t *testing.T) {
	for _, followerRuns := range []bool{true, false} {
		t.Run(fmt.Sprint("follower runs: ", followerRuns), func(t *testing.T) {
			inRegions(t, 1 /* nodes */, func(r *regions) {
				t := r.t
				archive, follower := r.startFollowing()
				archive.stop()
				r.loseLocation()
				wait.For(t, "the follower's advice", func() bool { return r.countPrinted("take-over --accept-loss") > 0 })
				if !followerRuns {
					follower.stop()
				}
				failsWith(t, r.abandon(backup.Location{}, false /* acceptLoss */), "only copy")
				failsWith(t, r.takeOver(false /* acceptLoss */).wait(), "take-over --accept-loss")

				o := standby.TakeOverOptions{AcceptLoss: true}
				if !followerRuns {
					// Nobody knows any more that the primary had no users.
					o.Users = repository.SkipUsers
				}
				result, err := r.newFollower().TakeOver(t.Context(), o)
				mustSucceed(t, err)
				r.wantKeyAtStandby("first")
				warnings := strings.Join(result.Warnings, "; ")
				if !strings.Contains(warnings, "cannot stop the old primary") || strings.Contains(warnings, "incomplete") == followerRuns {
					t.Errorf("the warnings are %q, want one about the old primary, and \"incomplete\" only without a follow process", warnings)
				}

				r.regainLocation()
				r.startArchive(r.primary)
				if followerRuns {
					mustSucceed(t, r.takeOver(true /* acceptLoss */).wait())
				} else {
					r.startArchive(r.standby)
				}
				r.waitPrimaryRetired()
			})
		})
	}
}

// TestAWrongNameOrMissingKeyIsNotTreatedAsALostLocation checks that a wrong name or a missing key is not treated as a
// lost location. A take-over would otherwise lose the data in the archive.
func TestAWrongNameOrMissingKeyIsNotTreatedAsALostLocation(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.key = locationKey
		_, follower := r.startFollowing()
		_, err := r.newFollower().TakeOver(r.t.Context(), standby.TakeOverOptions{Archive: backup.Location{Name: r.dir + "x"}, AcceptLoss: true})
		failsWith(r.t, err, "still receives new records")
		follower.stop()
		for name, want := range map[string]string{r.dir + "x": "This standby follows " + r.dir, r.dir: "no key was given"} {
			_, err := r.newFollower().TakeOver(r.t.Context(), standby.TakeOverOptions{Archive: backup.Location{Name: name}, AcceptLoss: true})
			failsWith(r.t, err, want)
		}
		failsWith(r.t, r.abandon(backup.Location{}, false /* acceptLoss */), "nothing was deleted", "--key-file")
		mustSucceed(r.t, r.abandon(r.location(), false /* acceptLoss */))
	})
}

// TestAnUnfilledStandbyDoesNotOpenWithoutTheArchive checks that a partially filled standby refuses to open without the
// archive. It would otherwise look like a complete copy.
func TestAnUnfilledStandbyDoesNotOpenWithoutTheArchive(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		r.startArchive(r.primary).stop()
		ctx, interrupt := context.WithCancel(r.t.Context())
		defer interrupt()
		f := r.newFollower()
		f.Repository = r.repo()
		f.BeginStage = func(string) (backup.Progress, func()) { return nil, interrupt }
		failsWith(r.t, f.Run(ctx), "canceled")
		r.loseLocation()
		failsWith(r.t, r.takeOver(true /* acceptLoss */).wait(), "no complete copy")
	})
}

// TestAStandbyKeepsWhatTheArchiveHasLost deletes the newest records of an archive. Neither the follow process nor a
// take-over may roll the standby back without being told to.
func TestAStandbyKeepsWhatTheArchiveHasLost(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t := r.t
		archive, follower := r.startFollowing()
		archive.stop()
		earlyRecords, err := backup.LoadRecords(t.Context(), r.repo())
		mustSucceed(t, err)
		mustRunCommand(t, r.primary.Client(), "SET", "late", "v")
		archive = r.startArchive(r.primary)
		r.waitCaughtUp()
		archive.stop()
		follower.stop()
		allRecords, err := backup.LoadRecords(t.Context(), r.repo())
		mustSucceed(t, err)
		for _, record := range allRecords[len(earlyRecords):] {
			mustSucceed(t, os.Remove(filepath.Join(r.dir, "records", record.Name)))
		}

		follower = r.startFollower()
		wait.For(t, "the follower's warning", func() bool { return r.countPrinted("and keeps them") > 0 })
		follower.stop()
		failsWith(t, r.abandon(r.location(), false /* acceptLoss */), "is intact only until")
		failsWith(t, r.takeOver(true /* acceptLoss */).wait(), "--ignore-archive")
		o := r.takeOverOptions(true /* acceptLoss */)
		o.IgnoreArchive = true
		_, err = r.newFollower().TakeOver(t.Context(), o)
		mustSucceed(t, err)
		r.wantKeyAtStandby("late")
	})
}

// TestARecordIsReplayedCompletelyOrNotAtAll checks that a replayed cluster applies each record atomically.
// That keeps it consistent if the location is lost in the middle of a record.
func TestARecordIsReplayedCompletelyOrNotAtAll(t *testing.T) {
	inRegions(t, 1 /* nodes */, func(r *regions) {
		t, ctx := r.t, r.t.Context()
		r.startArchive(r.primary).stop()
		m, err := backup.OpenReplayedCluster(ctx, r.repo(), r.primary.Map().GetClusterId(), t.TempDir(), nil)
		mustSucceed(t, err)
		defer m.Close()
		_, err = m.Changes(m.Last.Shards)
		mustSucceed(t, err)
		earlyRecords, err := backup.LoadRecords(ctx, r.repo())
		mustSucceed(t, err)
		for i := range 20 {
			mustRunCommand(t, r.primary.Client(), "SET", i, "v")
		}
		r.startArchive(r.primary).stop()
		records, err := backup.LoadRecords(ctx, r.repo())
		mustSucceed(t, err)
		mustSucceed(t, os.Remove(filepath.Join(r.dir, records[len(earlyRecords)].Groups[2].Log[0].Pieces[0])))
		_, err = m.CatchUp(ctx, true /* listAll */)
		failsWith(t, err, "gap")
		if changes, err := m.Changes(m.Last.Shards); err != nil || len(changes.Names) > 0 {
			t.Errorf("the mirror has applied changes to %v (error %v), want none", changes.Names, err)
		}
	})
}

// TestATakeOverWithALossRaisesRevisions checks that a take-over that may lose writes raises the revisions of virtual
// etcds, as a restore does. A planned take-over keeps the revisions and their history.
func TestATakeOverWithALossRaisesRevisions(t *testing.T) {
	for name, prepare := range map[string]func(r *regions, archive, follower *job){
		"planned":      func(r *regions, _, _ *job) { r.freeze() },
		"primary lost": func(*regions, *job, *job) {},
		"all else lost": func(r *regions, archive, follower *job) {
			archive.stop()
			follower.stop()
			r.loseLocation()
		},
	} {
		t.Run(name, func(t *testing.T) {
			inRegions(t, 1 /* nodes */, func(r *regions) {
				t, planned := r.t, name == "planned"
				_, err := pb.NewKVClient(r.primary.ConnWithTLS(r.primary.Etcd(0), nil)).Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
				mustSucceed(t, err)
				archive, follower := r.startFollowing()
				prepare(r, archive, follower)
				o := r.takeOverOptions(!planned)
				if name == "all else lost" {
					o.Users = repository.SkipUsers
				}
				_, err = r.newFollower().TakeOver(t.Context(), o)
				mustSucceed(t, err)
				info, err := virtual.Etcd{Cluster: r.standby.Client(), Name: "default"}.Describe(t.Context())
				mustSucceed(t, err)
				if raised := info.Revision > 1e9; raised == planned {
					t.Errorf("the revision is %d, want it raised above 1e9 only after an unplanned take-over", info.Revision)
				}
			})
		})
	}
}
