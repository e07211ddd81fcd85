package userlimit

import (
	"container/list"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
)

// LobbyTime is how long a connection beyond its user's limit stays open. That is enough for a change of users, which
// waits a second for all nodes.
const LobbyTime = 3 * time.Second

// connectionBytes is the memory of a large connection. It determines how many fit into the lobby.
const connectionBytes = 48 << 10

// Seat ties an authenticated connection to its user's limits. A seat counts if it is within the user's limit of connections.
// Otherwise it is in the lobby: it runs no command, and is closed after LobbyTime unless a place becomes free.
type Seat struct {
	user    *user
	owner   *admit.Owner
	dismiss func(reason error)
	// lobbyMax is the size of the lobby that the node's memory allowed when the seat was made.
	lobbyMax int

	// exceededLimit is 0 if the seat counts. Otherwise it is the limit of connections that has kept it out.
	exceededLimit atomic.Int64
	// commands counts those that are not in the user's tally yet.
	commands atomic.Int64
	// wasRefused is true once the connection is in the user's tally of refusals.
	wasRefused atomic.Bool

	// The limiter's lock guards the following fields.
	// element is the seat's entry in the lobby or in user.counted. It is nil once the seat has ended.
	element *list.Element
	// lobbyTimer is nil unless the seat is in the lobby.
	lobbyTimer *time.Timer
	// isBarred is true if the seat can no longer leave the lobby.
	isBarred bool

	// The lock of the user's turns guards the following fields.
	flow      flow
	lastSweep sweep
	spares    bucket
}

// Join returns a seat for a connection that has authenticated as a user. The caller must call Claim to learn whether it
// counts, and must call Leave. The function dismiss closes the connection. It must not block, and is called at most once.
func (l *Limiter) Join(name string, owner *admit.Owner, dismiss func(reason error)) *Seat {
	s := &Seat{owner: owner, dismiss: dismiss, lobbyMax: max(admit.StandingLimitOf(owner)/connectionBytes/lobbyShare, 1)}
	l.mu.Lock()
	defer l.unlock()
	s.user = l.user(name)
	s.user.seats++
	s.user.chooseTally()
	if s.user.hasRoom() {
		s.element = s.user.counted.PushBack(s)
	} else {
		s.enterLobby()
	}
	return s
}

func (u *user) hasRoom() bool {
	return u.limits.Connections == 0 || u.counted.Len() < u.limits.Connections
}

// User returns the name of the seat's user, or "" for a nil seat.
func (s *Seat) User() string {
	if s == nil {
		return ""
	}
	return s.user.name
}

// IsLimited reports whether the connection has to ask before it runs a command.
func (s *Seat) IsLimited() bool {
	return s != nil && (s.user.turns.rate.Load() != 0 || s.exceededLimit.Load() != 0)
}

// Claim returns nil if the connection is within its user's limit of connections. A seat in the lobby gets another try.
func (s *Seat) Claim() error { return s.claim(false /* isLastTry */) }

// ClaimOrBar is Claim for a connection that is useless after a refusal. Its seat then never counts again.
func (s *Seat) ClaimOrBar() error { return s.claim(true /* isLastTry */) }

func (s *Seat) claim(isLastTry bool) error {
	if s == nil || s.exceededLimit.Load() == 0 {
		return nil
	}
	u := s.user
	u.limiter.mu.Lock()
	defer u.limiter.mu.Unlock()
	if s.promote(); s.exceededLimit.Load() == 0 {
		return nil
	}
	s.isBarred = s.isBarred || isLastTry
	admit.CountLimitRefusal(s.owner)
	return s.refusal()
}

// promote lets a seat in the lobby count, if its user has room by now.
func (s *Seat) promote() {
	if s.lobbyTimer != nil && !s.isBarred && s.user.hasRoom() {
		s.unlist()
		s.element = s.user.counted.PushBack(s)
		s.exceededLimit.Store(0)
	}
}

// refusal returns the error for a seat that does not count, and records the first one.
func (s *Seat) refusal() error {
	if !s.wasRefused.Swap(true) {
		s.user.tally.Load().refusedConnections.Add(1)
	}
	return fmt.Errorf("user %q has too many connections to this node: its limit is %d (see flotilla user set --max-connections)",
		s.user.name, s.exceededLimit.Load())
}

func (s *Seat) enterLobby() {
	l := s.user.limiter
	s.exceededLimit.Store(int64(s.user.limits.Connections))
	element := l.lobby.PushBack(s)
	s.element = element
	s.lobbyTimer = time.AfterFunc(LobbyTime, func() {
		l.mu.Lock()
		s.promote() // An idle connection never calls Claim.
		isDue := s.element == element
		if isDue {
			s.end()
		}
		l.mu.Unlock()
		if isDue {
			s.dismiss(s.refusal())
		}
	})
}

// Prolong gives a seat in the lobby another LobbyTime, unless the lobby becomes too full.
func (s *Seat) Prolong() {
	l := s.user.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.lobbyTimer != nil {
		s.lobbyTimer.Reset(LobbyTime)
	}
}

// unlist removes the seat from the lobby, or from the seats that count.
func (s *Seat) unlist() {
	if s.lobbyTimer != nil {
		s.lobbyTimer.Stop()
		s.user.limiter.lobby.Remove(s.element)
	} else {
		s.user.counted.Remove(s.element)
	}
	s.element, s.lobbyTimer = nil, nil
}

func (s *Seat) end() {
	if s.element == nil {
		return
	}
	s.unlist()
	s.flushCommands()
	s.user.seats--
	s.user.forgetIfUnused()
}

// Leave frees the seat, and refuses its waiting requests. Further calls do nothing.
func (s *Seat) Leave() {
	if s == nil {
		return
	}
	l := s.user.limiter
	l.mu.Lock()
	s.end()
	l.mu.Unlock()
	s.refuseWaiters()
}
