package machine

import (
	"math"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// stepBackMin is how far a log entry's timestamp must be below the group's time before that time is set back. Smaller
// differences are normal clock skew between leaders.
const stepBackMin = time.Second

// advance sets the group's time for a log entry, and removes keys that have expired. It updates four values:
//
//   - m.stamp is the wall-clock time at which the leader proposed the entry.
//   - m.clock is the same, but capped while expiry is paused, in a standby cluster or during an import.
//   - m.state.Time, the group's time, decides which keys have expired. Normally it is the highest m.clock so far.
//   - The moment is the group's hybrid logical clock, which orders events across groups. It is not capped.
//
// From feature level 2 on, an m.clock far below the group's time shows that clocks were ahead, and the time is set back to
// m.clock. Expired keys must not reappear, so that happens only once they are all removed from the served shards. Until
// then the group's time stands still, and each entry removes more of them.
//
// The cap is ClosedState.Until. The checks of new client sessions ignore it, and use m.stamp.
func (m *Machine) advance(b *statestore.Batch, e Entry) error {
	m.stamp = e.Stamp
	m.clock = m.state.Closed.CapTime(e.Stamp)
	m.state.Time = max(m.state.Time, m.clock)
	m.raiseMoment(max(m.state.Time, m.stamp))
	isAhead := m.isTimeAhead()
	if isAhead {
		// removeExpired rounds the time down, and would otherwise miss some expired keys.
		m.state.Time = roundUpToStep(m.state.Time)
	}
	if err := m.removeExpired(b, expiryQuota(e.Commands)); err != nil {
		return err
	}
	if isAhead && m.nextExpiry > m.state.Time {
		m.state.Time = m.clock
	}
	return m.runCleanups(b)
}

// isTimeAhead reports whether the group's time must be set back to m.clock.
func (m *Machine) isTimeAhead() bool { return IsTimeAhead(m.state.Level, m.state.Time, m.clock) }

// IsTimeAhead reports whether an entry with this timestamp requires the group's time to be set back.
func IsTimeAhead(level uint32, time, stamp int64) bool {
	return time-stepBackMin.Milliseconds() > stamp && level >= protocol.Level2
}

// refuseTimeAhead returns the answer to a command that would lose keys if it ran before the group's time is set back. The
// command must be retried. Each attempt removes more of the expired keys that are in the way.
func refuseTimeAhead() *Answer {
	return Refuse(CodeBusy, "the clocks of the group were ahead, and it still removes keys that expired then")
}

// roundUpToStep rounds a time up to a multiple of expiryStep, the interval at which expired keys are removed.
func roundUpToStep(time int64) int64 {
	if rest := time % expiryStep; rest != 0 && time < math.MaxInt64-expiryStep {
		return time + expiryStep - rest
	}
	return time
}

// wouldExpireEarly reports whether an operation sets an expiry that the group's time has reached, but the real clock
// has not. That happens while the group's time is ahead. Such a key would expire too early.
func (m *Machine) wouldExpireEarly(branches ...[]Op) bool {
	for _, ops := range branches {
		for i := range ops {
			if expires := ops[i].ExpireAt; expires > m.clock && expires <= m.state.Time {
				return true
			}
		}
	}
	return false
}
