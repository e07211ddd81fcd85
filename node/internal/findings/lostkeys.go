package findings

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// LossAnnouncer returns the function that records the loss of a group. If the file cannot be written, the log gets its
// lines, because the recovery must not fail on a full disk.
func (r *Reporter) LossAnnouncer(group raft.GroupID) func(lines []string) {
	return func(lines []string) {
		place := "the file " + datadir.LostKeysFile + " in its data directory"
		if err := r.saveLostKeys(group, lines); err != nil {
			place = "its log"
			r.logger.Warn("could not write the list of lost keys", "error", err)
			for _, line := range lines {
				r.logger.Error("a recovery deletes keys", "group", group, "lost", line)
			}
		}
		text := fmt.Sprintf("the recovery of group %d has deleted keys, which are named in %s", group, place)
		r.logger.Error(text)
		r.journal.add(Finding{Kind: shardctrler.FindingLost, Here: true, Group: group, Text: text})
	}
}

// saveLostKeys appends to the file, and syncs it.
func (r *Reporter) saveLostKeys(group raft.GroupID, lines []string) error {
	var text strings.Builder
	now := time.Now().UTC().Format(time.RFC3339)
	for _, line := range lines {
		fmt.Fprintf(&text, "%s group %d, %s\n", now, group, line)
	}
	file, err := os.OpenFile(filepath.Join(r.dir, datadir.LostKeysFile), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = file.WriteString(text.String())
	return errors.Join(err, file.Sync(), file.Close(), disk.SyncDir(vfs.Default, r.dir))
}
