package machine

import (
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
)

// raiseLevel raises the feature level of the group, which decides what applying an entry does. What a
// level does never changes after its release. It does nothing if the group has the level.
func (m *Machine) raiseLevel(c *RaiseLevel) *Answer {
	if m.state.Level < protocol.Level2 && c.Level >= protocol.Level2 {
		// Sessions that are over were refused, and must not continue. The next entries end them.
		for _, sh := range m.order {
			if _, s := sh.sessions.over(m.state.Time); s != nil && sh.State.Serves() {
				return Refuse(CodeBusy, fmt.Sprintf("shard %d still ends sessions", sh.ID))
			}
		}
		for _, sh := range m.order {
			if sh.State.Serves() {
				m.endedByTime(sh, m.state.Time)
			}
		}
		m.state.Settled = m.floor // at level 1 there were no transactions that a recovery could tear
	}
	m.state.Level = max(m.state.Level, c.Level)
	m.raiseMoment(m.state.Time)
	return new(Answer)
}
