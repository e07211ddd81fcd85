package main

import (
	"os"
	"path/filepath"
	"regexp"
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
		c.expect("backup archive "+dir, exitFailed, "then delete")

		other := c.startAnother()
		at := regexp.MustCompile(`--at \S+`).FindString(other.expect("backup restore --no-users "+dir, exitFailed, "pass --at "))
		// The damaged record may have had the first user.
		expectAll(t, other.expect("backup restore "+at+" "+dir, exitFailed, "add --no-users"), "move that file")
		other.expect("backup restore --no-users "+at+" "+dir, exitOK, damaged)
		other.expect("get new", exitOK, "2")

		c.mustRun("backup create " + dir)
		c.noError(os.Remove(filepath.Join(dir, "records", damaged)))
		expectAll(t, c.runArchive(dir), "It has any time since")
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
