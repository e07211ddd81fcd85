package main

import (
	"context"
	"io"
	"os"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
)

// standbyOf returns a standby that has followed the archive in dir. Its flotilla follow command has stopped.
func (c testCluster) standbyOf(dir string) testCluster {
	standby := c.startAnother()
	ctx, cancel := context.WithTimeout(c.t.Context(), 3*time.Second)
	defer cancel()
	standby.run(ctx, "follow --temp "+c.t.TempDir()+" "+dir, nil, io.Discard)
	return standby
}

// TestTheOnlyCopyOpensAndReplacesItsPrimary deletes the archive that a standby has followed. The standby must still be
// able to take over, and its next backup in that directory must stop the old primary from writing there.
func TestTheOnlyCopyOpensAndReplacesItsPrimary(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		standby := c.standbyOf(dir)
		eachFile(t, dir, os.RemoveAll)
		standby.expect("follow "+dir, exitFailed, "take-over --accept-loss")
		standby.expect("backup abandon standby-of-"+c.Map().GetClusterId(), exitFailed, "only copy")
		standby.expect("take-over --accept-loss "+dir, exitFailed, "add --no-users")
		standby.expect("take-over --accept-loss --no-users "+dir, exitOK, "cannot stop the old primary")
		standby.mustRun("get old", "backup create "+dir)

		c.expect("backup archive "+dir, exitFailed, "frozen now")
		c.expect("freeze --undo", exitFailed, "has taken over")
		c.expect("backup create --take-over "+dir, exitFailed, "may have newer writes")
		c.mustRun("backup create --take-over --accept-loss "+dir, "freeze --undo --archive "+dir, "put old 2")
		standby.expect("backup create "+dir, exitFailed, "frozen now")
	})
}

func TestFollowClosesNoClusterForRecordsOfALaterRelease(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		dir := c.createWithBackup()
		repo, err := repository.Open(t.Context(), dir, repository.Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer repo.Close()
		if err := repo.Save(t.Context(), "log-later", backup.Record{Version: 99, Release: "99.0.0"}); err != nil {
			t.Fatal(err)
		}
		other := c.startAnother()
		other.expect("follow "+dir, exitFailed, "too old to read it")
		other.mustRun("put open 1")
	})
}
