package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/protocol"
)

// raiseLevel raises the feature level of the group, which determines how entries are applied. It never lowers the
// level. The behaviour of a released level must not change.
func (m *Machine) raiseLevel(c *RaiseLevel) *Answer {
	if m.state.Level < protocol.Level2 && c.Level >= protocol.Level2 {
		// Level 1 refuses sessions that have outlived sessionLifetime, but level 2 would accept them again. So wait
		// until later entries have deleted them.
		for _, sh := range m.sortedShards {
			if _, s := sh.sessions.firstExpired(m.state.Time); s != nil && sh.State.Serves() {
				return Refuse(CodeBusy, fmt.Sprintf("shard %d still ends sessions", sh.ID))
			}
		}
		for _, sh := range m.sortedShards {
			if sh.State.Serves() {
				m.markEndedByTime(sh, m.state.Time)
			}
		}
		// Treat the shards as settled. Recoveries before this entry do not matter, because level 1 has no transactions
		// on several shards.
		m.state.SettledFloor = m.floor
	}
	if m.state.Level < protocol.Level8 && c.Level >= protocol.Level8 {
		// A recovery that is over must not interrupt watches now.
		m.state.lostWrites.floor = m.state.SettledFloor
	}
	m.state.Level = max(m.state.Level, c.Level)
	m.raiseMoment(m.state.Time)
	return new(Answer)
}
