package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// truncateRecord damages the last record whose name matches a pattern, and returns its name.
func (c testCluster) truncateRecord(dir, pattern string) string {
	c.t.Helper()
	var last string
	eachFile(c.t, filepath.Join(dir, "records", pattern), func(path string) error { last = path; return nil })
	c.noError(os.Truncate(last, 20))
	return filepath.Base(last)
}

func TestADamagedNewestRecordLeavesEarlierTimes(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.mustRun("put new 2")
		c.runArchive(dir)
		damaged := c.truncateRecord(dir, "log-*")

		listed := c.expect("backup list "+dir, exitFailed, "ANY TIME FROM")
		expectAll(t, listed, damaged)
		c.expect("backup verify --backup "+regexp.MustCompile(`(?m)^2\S+`).FindString(listed)+" "+dir, exitOK, "complete: 1 keys")
		c.expect("backup verify "+dir, exitFailed, "pass --at ")
		c.expect("backup users "+dir, exitFailed, "the users are unknown")

		other := c.startAnother()
		at := regexp.MustCompile(`--at \S+`).FindString(other.expect("backup restore --no-users "+dir, exitFailed, "pass --at "))
		// The damaged record may have had the first user.
		expectAll(t, other.expect("backup restore "+at+" "+dir, exitFailed, "add --no-users"), "move that file")
		other.expect("backup restore --no-users "+at+" "+dir, exitOK, damaged)
		other.expect("get new", exitOK, "2")

		// The successor can take the location over without deleting the file.
		other.mustRun("backup create --take-over " + dir)
	})
}

func TestAnOlderDamagedRecordKeepsNoRestoreBack(t *testing.T) {
	withSuccession(t, true /* isEncrypted */, func(s *succession) {
		s.old.mustRun("backup create " + s.location)
		damaged := s.old.truncateRecord(s.dir, "*")
		s.old.expect("backup verify "+s.location, exitFailed, damaged)
		time.Sleep(time.Second)
		s.old.mustRun("backup create " + s.location)
		expectAll(s.t, s.recent.expect("backup restore "+s.location, exitOK, "3 users"), damaged)
		s.expectProtected(s.recent)
	})
}

// truncateEarlierRecord damages a record in the middle of an archive, and returns its name.
func (c testCluster) truncateEarlierRecord(dir string) string {
	c.t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "records", "log-*"))
	c.noError(err)
	return c.truncateRecord(dir, filepath.Base(paths[len(paths)/2]))
}

// TestAnArchiveAndItsStandbyGoOnPastADamagedRecord checks that new records do not depend on the damaged one.
func TestAnArchiveAndItsStandbyGoOnPastADamagedRecord(t *testing.T) {
	for name, damage := range map[string]func(c testCluster, dir string){
		"newest": func(c testCluster, dir string) { c.truncateRecord(dir, "log-*") },
		"middle": func(c testCluster, dir string) { c.truncateEarlierRecord(dir) },
		"backup": func(c testCluster, dir string) { c.truncateRecord(dir, "2*") },
		"missing": func(c testCluster, dir string) {
			c.noError(os.Remove(filepath.Join(dir, "records", c.truncateEarlierRecord(dir))))
		},
		// Release 0.2.0 stored no owner.
		"without an owner": func(c testCluster, dir string) {
			c.truncateRecord(dir, "log-*")
			eachFile(c.t, dir+"/owners/*", os.Remove)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c testCluster) {
				dir := c.createWithBackup()
				c.runArchive(dir)
				damage(c, dir)
				c.mustRun("put new 2")
				archive := c.startJob("backup archive --every 1s " + dir)
				archive.await("any time since")
				if name != "missing" {
					archive.await("is damaged")
				}
				c.expect("backup verify "+dir, exitOK, "complete: 2 keys")

				standby, _ := c.startStandby(dir)
				c.mustRun("put newer 3", "freeze")
				standby.expect("take-over "+dir, exitOK, "No write is lost")
				standby.expect("get newer", exitOK, "3")
			})
		})
	}
}

func TestKeepDeletesNothingBesideADamagedRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		for _, value := range []string{"2", "3"} {
			time.Sleep(time.Minute)
			c.mustRun("put old "+value, "backup create "+dir)
		}
		damaged := c.truncateRecord(dir, "2*")
		var files []string
		c.noError(filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
			if !strings.HasPrefix(path, dir+"/locks") {
				files = append(files, path)
			}
			return err
		}))
		time.Sleep(time.Minute)

		const advice = "The latest time can be restored, so you may delete "
		expectAll(t, c.expect("backup create --keep 10s "+dir, exitFailed, advice), "is saved", "records/"+damaged)
		archive := c.startJob("backup archive --keep 10s " + dir)
		archive.await("--keep deletes nothing")
		archive.interrupt()
		if code := archive.exitCode(); code != exitOK {
			t.Errorf("the archive has ended with %d", code)
		}
		for _, file := range files {
			_, err := os.Stat(file)
			c.noError(err)
		}
		c.noError(os.Remove(filepath.Join(dir, "records", damaged)))
		c.expect("backup create --keep 10s "+dir, exitOK, " old records")
	})
}

// TestAPlannedTakeOverClaimsNoLocationThatItCannotRead has no follower. After a claim, the primary could neither repair
// the archive nor serve again.
func TestAPlannedTakeOverClaimsNoLocationThatItCannotRead(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(1, smallShape)
		dir := c.startArchive()
		standby := c.standbyOf(dir)
		c.mustRun("freeze")
		time.Sleep(10 * time.Second)
		damaged := c.truncateEarlierRecord(dir)
		expectAll(t, standby.expect("take-over "+dir, exitFailed, "nothing was changed"), damaged)
		c.mustRun("freeze --undo")
	})
}

func TestNoClusterClaimsALocationWhoseOnlyRecordIsDamaged(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir, other := c.createWithBackup(), c.startAnother()
		damaged := c.truncateRecord(dir, "*")
		other.expect("backup create --take-over "+dir, exitFailed, damaged)
		eachFile(t, dir+"/owners/*", os.Remove)
		other.expect("backup create "+dir, exitFailed, damaged)
		c.mustRun("backup create --take-over --accept-loss " + dir)
	})
}
