package userlimit

import (
	"container/list"
	"math"
	"sync"
	"sync/atomic"
)

// Limits are the limits of a user at each node. Zero means unlimited.
type Limits struct {
	// Rate is the number of commands a second.
	Rate        int
	Connections int
}

// Limiter enforces each user's limits on connections and on commands a second, at one node. It has a Seat for each
// authenticated connection. A connection beyond its user's limit waits in the lobby, where it runs no command.
type Limiter struct {
	// nodes is the number of nodes in the cluster.
	nodes atomic.Int64

	// mu guards the fields below, and the marked fields of users and seats.
	mu sync.Mutex
	// users has the users that exist, and deleted ones that still have seats.
	users map[string]*user
	// lobby lists the seats that do not count, the oldest first.
	lobby    list.List
	lobbyMax int
	// ownTallies is the number of users that have their own counters for metrics. The rest share otherTally.
	ownTallies int
	otherTally tally
	// deleted has the counts of the deleted users that had a tally of their own.
	deleted Usage
}

// user is the state of one user.
type user struct {
	limiter *Limiter
	name    string
	tally   atomic.Pointer[tally]
	turns   turns

	// The limiter's lock guards the following fields.
	limits Limits
	exists bool
	// counted lists the seats that count against the limit, the oldest first.
	counted list.List
	// seats also includes those in the lobby.
	seats int
}

// New returns a limiter without users.
func New() *Limiter { return &Limiter{users: make(map[string]*user), lobbyMax: math.MaxInt} }

// At most 1/lobbyShare of a port's connections may be in the lobby.
const lobbyShare = 4

// SetSlots tells the limiter how many connections the smallest port of the node can have.
func (l *Limiter) SetSlots(connections int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lobbyMax = max(connections/lobbyShare, 1)
}

// SetNodes tells the limiter how many nodes the cluster has; see Seat.TryTakeForLaterStep.
func (l *Limiter) SetNodes(nodes int) { l.nodes.Store(int64(nodes)) }

// SetUsers replaces the users and their limits. If a user has too many connections, its newest ones go to the lobby.
func (l *Limiter) SetUsers(limitsByName map[string]Limits) {
	l.mu.Lock()
	defer l.unlock()
	for name, u := range l.users {
		if _, exists := limitsByName[name]; !exists && u.exists {
			u.exists = false
			u.setLimits(Limits{})
			u.dropTally()
			u.forgetIfUnused()
		}
	}
	for name, limits := range limitsByName {
		u := l.user(name)
		u.exists = true
		u.setLimits(limits)
		if u.seats > 0 {
			u.chooseTally()
		}
	}
}

// user returns the state of a user, and creates it if needed.
func (l *Limiter) user(name string) *user {
	u := l.users[name]
	if u == nil {
		u = &user{limiter: l, name: name}
		u.tally.Store(&l.otherTally)
		l.users[name] = u
	}
	return u
}

func (u *user) forgetIfUnused() {
	if !u.exists && u.seats == 0 {
		delete(u.limiter.users, u.name)
	}
}

func (u *user) setLimits(limits Limits) {
	u.limits = limits
	u.turns.setRate(limits.Rate)
	if limits.Connections == 0 || u.counted.Len() <= limits.Connections {
		return
	}
	// The newest seat enters the lobby last, and so leaves it last. It may belong to the operator who sets the limit.
	surplus := u.counted.Front()
	for range limits.Connections {
		surplus = surplus.Next()
	}
	for surplus != nil {
		s := surplus.Value.(*Seat)
		surplus = surplus.Next()
		s.unlist()
		s.enterLobby()
	}
}

// unlock releases the lock, and dismisses the oldest connections of a lobby that is too full.
func (l *Limiter) unlock() {
	var dismissed []*Seat
	for l.lobby.Len() > 0 && l.lobby.Len() > min(l.lobbyMax, l.lobby.Back().Value.(*Seat).lobbyMax) {
		s := l.lobby.Front().Value.(*Seat)
		s.end()
		dismissed = append(dismissed, s)
	}
	l.mu.Unlock()
	for _, s := range dismissed {
		s.dismiss(s.refusal())
	}
}
