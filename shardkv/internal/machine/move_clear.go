package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A move must read each cleared key to take it out of a digest. A clear is large if that is too much work for one entry.
// Below level 7 such a clear is refused. From level 7 on the move gives way.

// endedExportsMax is how many moves of a shard in a row large clears may end. The next move refuses them, because a shard
// that is cleared often could otherwise never leave its group.
const endedExportsMax = 3

// RefusesLargeClears reports whether large clears have ended too many moves of the shard to end the current one.
func (r *ShardRecord) RefusesLargeClears() bool { return r.endedExports >= endedExportsMax }

// lacksDigest reports whether a large clear has invalidated the running digest of an unverified copy.
func (sh *Shard) lacksDigest() bool { return sh.Unverified && sh.importState.LacksDigest }

// admitClears prepares a moving shard for the clears of a write. It returns a refusal, or nil if the write may run.
func admitClears(m *Machine, b *statestore.Batch, w *Write, sh *Shard) (*Answer, error) {
	if sh.lacksDigest() {
		return nil, nil
	}
	isLarge, err := m.clearsTooMuch(b, w, sh)
	switch {
	case err != nil || !isLarge:
		return nil, err
	case m.state.Level < protocol.Level7 || sh.RefusesLargeClears():
		return Refuse(CodeBusy, fmt.Sprintf("shard %d moves: clear it in smaller parts, or later", sh.ID)), nil
	case sh.Unverified:
		sh.importState.LacksDigest = true
		sh.importState.cleared = true
		m.saveImport(sh)
		return nil, nil
	}
	ended := sh.endedExports + 1
	m.endExport(b, sh, ShardOwned)
	sh.endedExports = ended
	m.movesChanged = true
	return nil, m.compactAfterMove(b, sh)
}
