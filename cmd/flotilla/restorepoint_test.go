package main

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// advisedFlag returns the flag with a time or a backup's name that a message recommends.
func advisedFlag(printed, flag string) string {
	return regexp.MustCompile(` ` + flag + ` \S+Z`).FindString(printed)
}

func TestARestoreIncludesTheArchive(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.mustRun("put new 2")
		c.runArchive(dir)
		c.expect("backup verify "+dir, exitOK, "2 keys")
		other := c.startAnother()
		for _, flags := range []string{" --keep-existing", " --prefix o", " --database 0", " --shards 0", " --keep-existing --dry-run"} {
			other.expect("backup restore "+dir+flags, exitFailed, "choose what to restore")
		}
		other.expect("backup restore --at= "+dir, exitUsage, "--at is empty")
		other.expect("backup restore "+dir, exitOK, "2 keys")

		lastBackup := advisedFlag(c.expect("backup restore --keep-existing "+dir, exitFailed, ""), "--backup")
		c.startAnother().expect("backup restore "+dir+lastBackup, exitOK, ": 1 keys")
	})
}

func TestAnInterruptedRestoreKeepsItsTime(t *testing.T) {
	for name, hasArchive := range map[string]bool{"backup": false, "archive": true} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c testCluster) {
				dir, other := c.createWithBackup(), c.startAnother()
				if hasArchive {
					c.runArchive(dir)
				}
				other.interruptRestore(dir)
				time.Sleep(time.Second)
				elsewhere := t.TempDir()
				c.mustRun("put new 2", "backup create "+elsewhere)
				c.runArchive(dir)
				other.expect("backup restore "+elsewhere, exitFailed, "flotilla backup abandon")
				other.expect("backup restore "+dir, exitOK, ": 1 keys")
			})
		})
	}
}

func TestARestoreRefusesAnArchiveWithABrokenEnd(t *testing.T) {
	for name, fileOf := range map[string]func(*backup.Record) string{
		"missing record": func(r *backup.Record) string { return filepath.Join("records", r.Name) },
		"missing log":    func(r *backup.Record) string { return r.Groups[0].Log[0].Pieces[0] },
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c testCluster) {
				dir := c.createWithBackup()
				c.mustRun("put new 2")
				c.runArchive(dir)
				repo, err := repository.Open(t.Context(), dir, repository.Options{})
				c.noError(err)
				defer repo.Close()
				records, err := backup.LoadRecords(t.Context(), repo)
				c.noError(err)
				broken := len(records) - 3
				c.noError(os.Remove(filepath.Join(dir, fileOf(records[broken]))))
				other, lastTime := c.startAnother(), " --at "+backup.TimeText(records[broken-1].Cut)
				other.expect("backup restore "+dir, exitFailed, lastTime)
				other.expect("backup restore "+dir+lastTime, exitOK, "2 keys")
			})
		})
	}
}

// The end of the archive has no keys, so the default would restore nothing.
func TestARestoreAfterAFlushDemandsATime(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		c.runInBackground("backup archive " + dir)
		c.expectReply("OK", "FLUSHALL")
		time.Sleep(2 * time.Minute)
		printed := c.expect("backup restore "+dir, exitFailed, "the archive ends after a clear")
		c.expect("backup restore "+dir+advisedFlag(printed, "--at"), exitOK, "restored backup")
		c.expect("get old", exitOK, "1")
	})
}
