package shardkv

import (
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// verifier reads back a shard that has moved into a group, and checks that it equals what the source group handed over. It
// compares either a checksum of the whole shard (its digest), or one batch of the source's records (a page). It reports the
// result to the importer, which decides the steps of the move.
type verifier struct {
	group    *group
	id       moves.ImportID
	importer *moves.Importer
}

// comparePage carries out moves.Action.PageToCompare.
func (v verifier) comparePage(page *moves.Page) {
	v.run(page, func(view *statestore.View) (machine.Difference, error) {
		return moves.ComparePage(view, v.group.machine.currentMoves().Moves, v.id, page)
	})
}

// checkDigest carries out moves.Action.CheckDigest.
func (v verifier) checkDigest() {
	s := v.group.server
	paced := s.options.Pacer.NewScan(s.ctx, pace.Checking)
	paced.IsUrgent = func() bool {
		status, _ := v.group.machine.currentMoves().FindImport(v.id.Shard)
		return status.Import.IsAwaited || s.options.lacksDiskSpace()
	}
	unreportedBytes := 0
	onRead := func(bytes int) (err error) {
		paced.Read(bytes)
		if unreportedBytes += bytes; unreportedBytes >= moves.PageBytesDefault {
			err = v.reportProgress(unreportedBytes)
			unreportedBytes = 0
		}
		return err
	}
	v.run(nil, func(view *statestore.View) (machine.Difference, error) { return moves.CheckDigest(view, v.id, onRead) })
}

var errScanNotNeeded = errors.New("the end of a scan that is no longer needed")

// reportProgress returns an error if nobody needs the result of the scan any more.
func (v verifier) reportProgress(bytes int) error {
	s := v.group.server
	s.drivers.mu.Lock()
	isNeeded := v.importer.OnDigestRead(s.now(), bytes)
	s.drivers.mu.Unlock()
	if !isNeeded || !v.group.leads() {
		return errScanNotNeeded
	}
	return s.ctx.Err()
}

// run calls the function compare with a new view. page is nil for a check of the digest.
func (v verifier) run(page *moves.Page, compare func(*statestore.View) (machine.Difference, error)) {
	s := v.group.server
	var difference machine.Difference
	view, err := v.group.replica.ScanView()
	if err == nil {
		difference, err = compare(view)
		view.Close()
	}
	var differs string
	s.updateImporter(func(now time.Time) { differs = v.importer.OnCompared(now, page, difference, err) })
	if differs != "" {
		s.logger.Error("a moved shard differs from what its source handed off; both copies are kept",
			"group", v.id.Group, "shard", v.id.Shard, "migration", v.id.Move, "differs", differs)
	}
}
