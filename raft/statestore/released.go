package statestore

import (
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
)

// releasePause is the minimum time between two flushes that only serve to delete files. A move closes a view for each of
// its pages.
const releasePause = 5 * time.Second

// releasedFiles deletes the outdated files that only a snapshot or a scan view has kept. Pebble leaves them until its next
// flush or compaction, which may never come in an idle store.
type releasedFiles struct {
	// closed signals that such a view was closed. Its capacity is 1.
	closed chan struct{}
	gauges *gauges
}

// noteClose is called after a view was closed. Pebble has no event for that.
func (r *releasedFiles) noteClose() {
	wakeup.Send(r.closed)
	wakeup.Send(r.gauges.changed)
}

// deleteLoop runs until the store closes.
func (r *releasedFiles) deleteLoop(db *pebble.DB, life *lifetime) {
	life.onEach(r.closed, func() {
		if !life.Sleep(releasePause) {
			return
		}
		// A failure of the disk stops the store, which reports it.
		_ = life.stop.Try(func() error {
			if m := db.Metrics(); m.Table.ObsoleteCount == 0 && m.BlobFiles.ObsoleteCount == 0 {
				return nil
			}
			_, err := db.AsyncFlush()
			return err
		})
	})
}
