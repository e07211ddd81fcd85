package machine

import (
	"math"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// stepBackMin is by how much an entry's stamp must be lower than the group's time for the time
// to step back. The clocks of two leaders may differ by less all the time.
const stepBackMin = time.Second

// advance sets the group's time for an entry, and removes keys that have expired.
//
// From level 2 on the time follows a stamp that is much lower, because clocks were ahead. It
// does so when no served shard has a key left that has expired by the old time. Otherwise the
// key would reappear. Until then the group's time stands, and each entry removes more of these
// keys.
//
// A held clock limits the stamp for the group's time. The moment and the births of sessions follow the stamp itself.
func (m *Machine) advance(b *statestore.Batch, e Entry) error {
	m.stamp, m.clock = e.Stamp, m.state.Closed.Limit(e.Stamp)
	m.state.Time = max(m.state.Time, m.clock)
	m.raiseMoment(max(m.state.Time, m.stamp))
	ahead := m.ahead()
	if ahead {
		m.state.Time = fullStep(m.state.Time) // so that removeExpired finds all keys that have expired
	}
	if err := m.removeExpired(b, expiredWith(e.Commands)); err != nil {
		return err
	}
	if ahead && m.due > m.state.Time {
		m.state.Time = m.clock
	}
	return m.removeRests(b)
}

// ahead reports whether the group's time has to step back to the stamp of the present entry.
func (m *Machine) ahead() bool { return Ahead(m.state.Level, m.state.Time, m.clock) }

// Ahead reports whether an entry with this stamp has the time of a group step back.
func Ahead(level uint32, time, stamp int64) bool {
	return time-stepBackMin.Milliseconds() > stamp && level >= protocol.Level2
}

// refuseAhead is the answer to a command that would lose keys if it was carried out before the
// group's time has stepped back. The command must be repeated. Each attempt removes more of the keys
// that the group waits for.
func refuseAhead() *Answer {
	return Refuse(CodeBusy, "the clocks of the group were ahead, and it still removes keys that expired then")
}

// fullStep rounds a time up to expiryStep.
func fullStep(time int64) int64 {
	if rest := time % expiryStep; rest != 0 && time < math.MaxInt64-expiryStep {
		return time + expiryStep - rest
	}
	return time
}

// expiresAhead reports whether an operation sets an expiry that is still to come by the clock, but
// has passed by the time of a group that is ahead. The key would be lost.
func (m *Machine) expiresAhead(branches ...[]Op) bool {
	for _, ops := range branches {
		for i := range ops {
			if at := ops[i].ExpireAt; at > m.clock && at <= m.state.Time {
				return true
			}
		}
	}
	return false
}
