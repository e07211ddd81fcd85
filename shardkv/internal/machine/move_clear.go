package machine

import (
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A clear deletes a range of keys. While a shard moves, both groups maintain a checksum of it (a digest), so they must read
// each cleared key to subtract it. A clear is large if that is too much work for one log entry. Below feature level 7 it is
// refused. From level 7 on it cancels the move at the source (the export). The target refuses it until it has checked its
// stored data, because only the digest can show that the remaining keys are intact.
//
// The move gives way because it may run for hours, and a refused clear leaves a FLUSHDB half done. Clearing in parts
// would not be atomic within the shard. The price is that a clear can waste a nearly complete copy.

// endedExportsMax is how many moves of a shard in a row large clears may end. The next move refuses them, because a shard
// that is cleared often could otherwise never leave its group.
const endedExportsMax = 3

// endedExportsGapMax is how soon a move must begin after the last one was ended, for the two to count as in a row.
const endedExportsGapMax = time.Hour

// RefusesLargeClears reports whether large clears have ended too many moves of the shard to end the current one.
func (r *ShardRecord) RefusesLargeClears() bool { return r.endedExports >= endedExportsMax }

func (r *ShardRecord) forgetEndedExports() {
	r.endedExports = 0
	r.exportEndedAt = 0
}

// yieldsToClears reports whether the shard has an export that a large clear would end.
func (r *ShardRecord) yieldsToClears(level uint32) bool {
	return r.State == ShardExporting && level >= protocol.Level7 && !r.RefusesLargeClears()
}

// tracksClears reports whether a move must record the keys that are cleared. A copy that has failed its verification
// needs no digest any more, because only an operator can finish its move.
func (sh *Shard) tracksClears(level uint32) bool {
	if sh.Unverified && sh.importState.Unequal {
		return level < protocol.Level7
	}
	return sh.isTracked()
}

// refuseLargeClears returns a refusal if either branch of a write has a large clear, and nil otherwise. The write can be
// retried with the same sequence number.
func refuseLargeClears(m *Machine, b *statestore.Batch, w *Write, sh *Shard) (*Answer, error) {
	if isLarge, err := m.clearsTooMuch(b, w, sh); err != nil || !isLarge {
		return nil, err
	}
	if sh.Unverified && m.state.Level >= protocol.Level7 {
		sh.importState.IsAwaited = true
		m.saveImport(sh)
	}
	message := fmt.Sprintf("shard %d moves: clear it in smaller parts, or later", sh.ID)
	if !sh.Unverified && m.state.Level >= protocol.Level7 {
		message += ", or after flotilla move pause"
	}
	return Refuse(CodeBusy, message), nil
}

// endExportForLargeClears ends the shard's export if the operations, which are about to run, have a large clear.
func (x *effects) endExportForLargeClears(ops []Op) error {
	if isLarge, err := x.clearsTooMuch(ops); err != nil || !isLarge {
		return err
	}
	m, sh := x.machine, x.target
	ended := sh.endedExports + 1
	m.endExport(x.batch, sh, ShardOwned)
	sh.endedExports = ended
	sh.exportEndedAt = m.state.Time
	m.movesChanged = true
	return nil
}
