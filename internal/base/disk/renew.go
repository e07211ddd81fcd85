package disk

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// renewStepBytes is how much Renew writes at once.
const renewStepBytes = 1 << 20

// Renew makes the bytes from..to of a file durable that an earlier process has written and may have
// failed to sync. It writes what it reads to the same place, and then syncs. A sync alone would write
// nothing: after a failed one, the page cache keeps the new content and takes it for written. A crash
// during Renew does no harm, because nothing changes that the disk has.
func Renew(f vfs.File, from, to int64) error {
	step := make([]byte, min(renewStepBytes, max(to-from, 0)))
	for from < to {
		n, err := f.ReadAt(step[:min(int64(len(step)), to-from)], from)
		if n == 0 { // otherwise an error comes again in the next step
			return fmt.Errorf("read at %d: %w", from, err)
		}
		if _, err := f.WriteAt(step[:n], from); err != nil {
			return fmt.Errorf("write at %d: %w", from, err)
		}
		from += int64(n)
	}
	if err := f.SyncData(); err != nil {
		return fmt.Errorf("sync: %w", err)
	}
	return nil
}
