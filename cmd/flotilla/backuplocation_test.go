package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/backupcmd"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// expectFailureAfter starts a command, and calls the function disturb four seconds later. The command must then fail
// within a minute, and print want.
func (c testCluster) expectFailureAfter(line, want string, disturb func()) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	var out strings.Builder
	exit := make(chan int, 1)
	go func() { exit <- c.run(ctx, line, nil, &backupcmd.LockedWriter{Out: &out}) }()
	time.Sleep(4 * time.Second)
	disturb()
	if code := <-exit; code != exitFailed || !strings.Contains(out.String(), want) {
		c.t.Fatalf("%s: exit %d, %q; want exit %d and %q", line, code, out.String(), exitFailed, want)
	}
}

// locationLosses returns the ways in which a location becomes empty.
func locationLosses() map[string]func(c testCluster, dir string) {
	return map[string]func(c testCluster, dir string){
		"emptied":    func(c testCluster, dir string) { eachFile(c.t, dir+"/*", os.RemoveAll) },
		"no records": func(c testCluster, dir string) { eachFile(c.t, dir+"/records/*", os.Remove) },
		// The open directory still works, as after a lazy unmount.
		"unmounted": func(c testCluster, dir string) {
			c.noError(os.Rename(dir, filepath.Join(c.t.TempDir(), "share")), os.Mkdir(dir, 0o700))
		},
	}
}

func TestARunningArchiveEndsIfItsLocationLosesItsBackups(t *testing.T) {
	for name, lose := range locationLosses() {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c testCluster) {
				dir := c.createWithBackup()
				c.expectFailureAfter("backup archive --every 10s "+dir, "has lost its backups", func() {
					lose(c, dir)
					c.mustRun("put new 2")
				})
				if left, _ := filepath.Glob(dir + "/*"); len(left) > 0 && name != "no records" {
					t.Errorf("the archive has written %q, want nothing", left)
				}
				c.expect("backup archive "+dir, exitFailed, "--new-location")
				c.mustRun("backup create --new-location "+dir, "backup verify --all "+dir)
			})
		})
	}
}

func TestARunningArchiveEndsIfItsLocationIsCreatedAgain(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.expectFailureAfter("backup archive --every 20s "+dir, "has lost its backups", func() {
			eachFile(t, dir+"/*", os.RemoveAll)
			c.mustRun("backup create --new-location " + dir)
		})
		c.mustRun("backup verify --all " + dir)
	})
}

func TestARunningBackupFailsIfItsLocationIsEmptied(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.mustRun("put large " + strings.Repeat("v", 20_000))
		c.expectFailureAfter("backup create --rate 1KiB "+dir, "has lost its backups", func() { eachFile(t, dir+"/*", os.RemoveAll) })
		c.mustRun("backup create --new-location "+dir, "backup verify --all "+dir)
	})
}

// TestLeftoverPiecesDoNotBlockANewLocation keeps the pieces, like those that were in flight when a location was emptied.
func TestLeftoverPiecesDoNotBlockANewLocation(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.noError(os.Remove(dir+"/flotilla-backup.json"), os.RemoveAll(dir+"/owners"))
		c.expect("backup create --new-location "+dir, exitFailed, "other files")
		c.noError(os.RemoveAll(dir + "/records"))
		c.mustRun("backup create --new-location "+dir, "backup verify --all "+dir)
	})
}

// expectNothingWritten checks that a lost location has got no claim, which would hide that it is lost.
func expectNothingWritten(t *testing.T, dir string) {
	t.Helper()
	left, _ := filepath.Glob(dir + "/*")
	for _, path := range left {
		// The primary's archive may have had pieces in flight.
		if name := filepath.Base(path); name != "pieces" && name != "incomplete" {
			t.Errorf("the empty location has got %s", name)
		}
	}
}

// TestAPlannedTakeOverClaimsNoEmptyLocation loses the location while the take-over waits for the freeze.
func TestAPlannedTakeOverClaimsNoEmptyLocation(t *testing.T) {
	for name, lose := range locationLosses() {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c testCluster) {
				c.Bootstrap(1, smallShape)
				c.mustRun("put old 1")
				dir := c.startArchive()
				standby, _ := c.startStandby(dir)
				standby.expectFailureAfter("take-over "+dir, "", func() {
					synctest.Wait()
					lose(c, dir)
					c.mustRun("freeze")
				})
				standby.expect("get old", exitFailed, "standby")
				standby.expect("take-over "+dir, exitFailed, "--accept-loss")
				if name != "no records" {
					expectNothingWritten(t, dir)
				}
			})
		})
	}
}

// TestAForcedTakeOverSaysWhetherItHasClaimedAnEmptyLocation has both take-over and follow try their claims. Without a claim,
// nothing stops the old primary, so the operator must be told.
func TestAForcedTakeOverSaysWhetherItHasClaimedAnEmptyLocation(t *testing.T) {
	for name, lose := range locationLosses() {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c testCluster) {
				c.Bootstrap(1, smallShape)
				c.mustRun("put old 1")
				dir := c.startArchive()
				standby, follower := c.startStandby(dir)
				synctest.Wait()
				lose(c, dir)
				time.Sleep(10 * time.Second)
				printed := standby.expect("take-over --accept-loss "+dir, exitOK, "has taken over")
				follower.await("has taken over")
				standby.expect("get old", exitOK, "1")
				if name == "no records" {
					// The file that names the owner is still there.
					expectNone(t, printed, "cannot stop the old primary")
				} else {
					expectAll(t, printed, "cannot stop the old primary")
					standby.expect("take-over --accept-loss "+dir, exitFailed, "has taken over already")
					expectNothingWritten(t, dir)
					standby.mustRun("backup create " + dir)
				}
				c.expect("backup create --new-location "+dir, exitFailed, "a standby has taken over")
				c.expect("put old 2", exitFailed, "frozen")
			})
		})
	}
}

// TestAClaimThatIsLostWithItsLocationOpensNoStandby loses the claim before a follower has seen it. The primary then starts
// the location anew and serves again, so the standby must stay closed.
func TestAClaimThatIsLostWithItsLocationOpensNoStandby(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		c.mustRun("put old 1")
		dir := c.startArchive()
		standby := c.standbyOf(dir)
		c.mustRun("freeze")
		owners, _ := filepath.Glob(dir + "/owners/*")
		takeOver := standby.startJob("take-over " + dir)
		wait.For(t, "the claim", func() bool {
			now, _ := filepath.Glob(dir + "/owners/*")
			return len(now) > len(owners)
		})
		synctest.Wait()
		eachFile(t, dir+"/*", os.RemoveAll)
		time.Sleep(time.Minute)
		expectNothingWritten(t, dir)
		standby.expect("get old", exitFailed, "standby")
		takeOver.await("flotilla: ")
		if code := takeOver.exitCode(); code != exitFailed || strings.Count(takeOver.printed(), "--accept-loss") != 1 {
			t.Errorf("the take-over has ended with %d, want a failure that gives its advice once", code)
		}

		c.mustRun("backup create --new-location " + dir)
		c.expect("freeze --undo --archive "+dir, exitFailed, "was lost and created again")
		c.mustRun("freeze --undo --accept-loss", "put old 2")
		standby.startJob("follow " + dir).await("and follows it")
		standby.expect("get old", exitFailed, "standby")
	})
}

// TestAStandbyTakesOverAtALocationThatWasStartedAnew keeps the follower running, which has opened the old location.
func TestAStandbyTakesOverAtALocationThatWasStartedAnew(t *testing.T) {
	for name, test := range map[string]struct {
		isEncrypted bool
		lose        func(c testCluster, dir string)
	}{
		"emptied":   {false, locationLosses()["emptied"]},
		"encrypted": {true, locationLosses()["emptied"]},
		"unmounted": {false, locationLosses()["unmounted"]},
		"removed":   {false, func(c testCluster, dir string) { c.noError(os.RemoveAll(dir)) }},
	} {
		t.Run(name, func(t *testing.T) {
			withSuccession(t, test.isEncrypted, func(s *succession) {
				archive := s.old.startJob("backup archive --every 1s " + s.location)
				archive.await("The archive begins")
				s.recent.startJob("follow " + s.location).await("and follows it")
				synctest.Wait()
				test.lose(s.old, s.dir)
				archive.await("has lost its backups")
				s.old.mustRun("put new 2")
				s.old.startJob("backup archive --new-location --every 1s " + s.location).await("The archive begins")
				s.old.mustRun("freeze")
				s.recent.startJob("take-over --users " + s.location).await("No write is lost")
				s.recent.expect("get new", exitOK, "2")
			})
		})
	}
}
