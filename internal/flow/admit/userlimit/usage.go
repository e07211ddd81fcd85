package userlimit

import (
	"sync/atomic"
	"time"
)

// NamedUsersMax limits the users for which a node's metrics have separate counts (Usage). Half of that number is reserved
// for users with limits. A user keeps its counts from its first connection until it is deleted, so that they never fall.
const NamedUsersMax = 200

// tally holds the counts of a user, or of all users without a tally of their own.
type tally struct {
	commands, refusedCommands, refusedConnections, waitedNs atomic.Int64
}

// Usage is what a user has done since the node started.
type Usage struct {
	// Limits is zero for the sum of several users.
	Limits Limits
	// Connections is the number of open connections that are within the user's limit.
	Connections                                   int
	Commands, RefusedCommands, RefusedConnections int64
	// Waited is the sum of the waits for the rate.
	Waited time.Duration
}

// Count adds commands that have arrived on the seat's connection to its user's Usage.
func (s *Seat) Count(commands int) {
	if s != nil {
		s.commands.Add(int64(commands))
	}
}

func (s *Seat) flushCommands() { s.user.tally.Load().commands.Add(s.commands.Swap(0)) }

func (u *user) hasOwnTally() bool { return u.tally.Load() != &u.limiter.otherTally }

// chooseTally gives the user a tally of its own, if one is left.
func (u *user) chooseTally() {
	talliesMax := NamedUsersMax
	if u.limits == (Limits{}) {
		talliesMax /= 2
	}
	if u.exists && !u.hasOwnTally() && u.limiter.ownTallies < talliesMax {
		u.limiter.ownTallies++
		u.tally.Store(new(tally))
	}
}

func (u *user) dropTally() {
	if u.hasOwnTally() {
		u.limiter.ownTallies--
		u.limiter.deleted.add(u.tally.Swap(&u.limiter.otherTally).usage(Limits{}, 0 /* connections */))
	}
}

// Usage returns the usage of up to NamedUsersMax users. The empty name has the sum of all others.
func (l *Limiter) Usage() map[string]Usage {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.usageByName()
}

// Total returns the sum over all users. It includes the deleted ones, so that its counts never fall.
func (l *Limiter) Total() Usage {
	l.mu.Lock()
	defer l.mu.Unlock()
	total := l.deleted
	for _, u := range l.usageByName() {
		total.add(u)
	}
	return total
}

func (u *Usage) add(other Usage) {
	u.Connections += other.Connections
	u.Commands += other.Commands
	u.RefusedCommands += other.RefusedCommands
	u.RefusedConnections += other.RefusedConnections
	u.Waited += other.Waited
}

// usageByName implements Usage. The caller must hold l.mu.
func (l *Limiter) usageByName() map[string]Usage {
	byName := make(map[string]Usage, l.ownTallies+1)
	otherConnections := 0
	for name, u := range l.users {
		for e := u.counted.Front(); e != nil; e = e.Next() {
			e.Value.(*Seat).flushCommands()
		}
		if u.hasOwnTally() {
			byName[name] = u.tally.Load().usage(u.limits, u.counted.Len())
		} else {
			otherConnections += u.counted.Len()
		}
	}
	byName[""] = l.otherTally.usage(Limits{}, otherConnections)
	return byName
}

func (t *tally) usage(limits Limits, connections int) Usage {
	return Usage{
		Limits: limits, Connections: connections, Commands: t.commands.Load(), RefusedCommands: t.refusedCommands.Load(),
		RefusedConnections: t.refusedConnections.Load(), Waited: time.Duration(t.waitedNs.Load()),
	}
}
