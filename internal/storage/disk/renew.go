package disk

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// renewStepBytes is how much RewriteAndSync writes at once.
const renewStepBytes = 1 << 20

// RewriteAndSync makes the bytes in [from, to) of a file durable. It is for data that an earlier
// process has written and may have failed to sync. It reads the bytes, writes them back to
// the same offset, and syncs. A sync alone would write nothing, because after a failed sync
// the page cache treats the pages as clean. A crash meanwhile does no harm, because it
// never changes data that is already on the disk.
func RewriteAndSync(f vfs.File, from, to int64) error {
	buf := make([]byte, min(renewStepBytes, max(to-from, 0)))
	for from < to {
		n, err := f.ReadAt(buf[:min(int64(len(buf)), to-from)], from)
		if n == 0 { // After a partial read, the next read reports the error.
			return fmt.Errorf("read at %d: %w", from, err)
		}
		if _, err := f.WriteAt(buf[:n], from); err != nil {
			return fmt.Errorf("write at %d: %w", from, err)
		}
		from += int64(n)
	}
	if err := f.SyncData(); err != nil {
		return fmt.Errorf("sync: %w", err)
	}
	return nil
}
