package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// From level 9 on, MoveDiffers puts a shard in quarantine: no new request may read or change its keys. An operator ends
// that, with MoveRelease or MoveVerified.
//
// The group still owns the shard, and finishes what it has promised. Retries get their recorded answers, prepared
// transactions are resolved, and other groups learn the verdicts that the shard keeps. Otherwise keys of sound shards
// would stay locked. Keys still expire, and restores may load keys.

func setQuarantined(m *Machine, sh *Shard, isQuarantined bool) {
	if sh.Quarantined != isQuarantined {
		sh.Quarantined = isQuarantined
		m.save(sh)
	}
}

// RefuseQuarantined returns the answer to a request for keys of a shard in quarantine. Clients do not retry it.
func RefuseQuarantined(shard shardmap.ShardID) *Answer {
	message := protocol.DamagedPrefix + QuarantineError{shard}.Error() + "; see flotilla status"
	return &Answer{Refused: CodeInvalid, Damaged: true, Quarantined: true, Message: message}
}

// QuarantineError ends work that needs keys of a shard in quarantine.
type QuarantineError struct{ Shard shardmap.ShardID }

func (e QuarantineError) Error() string {
	return fmt.Sprintf("shard %d is in quarantine, because it differs from its copies before a move", e.Shard)
}
