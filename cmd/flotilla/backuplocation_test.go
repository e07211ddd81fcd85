package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/backupcmd"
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

func TestARunningArchiveEndsIfItsLocationLosesItsBackups(t *testing.T) {
	for name, lose := range map[string]func(c testCluster, dir string){
		"emptied":    func(c testCluster, dir string) { eachFile(c.t, dir+"/*", os.RemoveAll) },
		"no records": func(c testCluster, dir string) { eachFile(c.t, dir+"/records/*", os.Remove) },
		// The open directory still works, as after a lazy unmount.
		"unmounted": func(c testCluster, dir string) {
			c.noError(os.Rename(dir, filepath.Join(c.t.TempDir(), "share")), os.Mkdir(dir, 0o700))
		},
	} {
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
