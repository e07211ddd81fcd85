package resp

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/internal/redis/resp/internal/finder"
)

// ClosedState reports whether the cluster is closed to clients because it is frozen or a standby. The groups then reject
// commands on keys. The server must also disconnect subscribers and blocked clients, which would otherwise wait forever
// for messages and elements that go to another cluster.
type ClosedState interface {
	// Refusal returns why the cluster is closed to clients, or "" if it is open. It must not block.
	Refusal() string
}

// closedCheckEvery is how often the server checks whether it has to disconnect waiting clients.
const closedCheckEvery = time.Second

// closedFault returns an error line if the cluster is closed to clients.
func (s *Server) closedFault() string {
	if s.options.ClosedState == nil {
		return ""
	}
	if reason := s.options.ClosedState.Refusal(); reason != "" {
		return notApplied + reason
	}
	return ""
}

// failIfClosed replies with an error if the cluster is closed to clients, and reports whether it did.
func (j *job) failIfClosed() bool {
	fault := j.c.server.closedFault()
	if fault != "" {
		j.fail(fault)
	}
	return fault != ""
}

// followClosedState disconnects waiting clients whenever the cluster is closed. Their libraries then reconnect, and a load
// balancer directs them to the active cluster. It returns when the channel ended is closed.
func (s *Server) followClosedState(ended <-chan struct{}) {
	ticker := time.NewTicker(closedCheckEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ended:
			return
		}
		if s.blocked.blockedCount() > 0 || s.pubsub.HasSubscribers() {
			s.dismissWaitersIfClosed()
		}
	}
}

func (s *Server) dismissWaitersIfClosed() {
	fault := s.closedFault()
	if fault == "" {
		return
	}
	for _, c := range s.conns.all() {
		if !s.blocked.unblock(c.id, fault) && c.awaitsPublishers() {
			c.disconnect()
		}
	}
}

// awaitsPublishers reports whether the client has subscribed to messages of other clients. Any goroutine may call it.
func (c *conn) awaitsPublishers() bool {
	c.mailbox.login.mu.Lock()
	defer c.mailbox.login.mu.Unlock()
	for space := range pubsub.Spaces {
		if c.subs != nil && c.needsPublishers(space, c.subs.namesIn(space)) {
			return true
		}
	}
	return false
}

// needsPublishers reports whether any of the subscriptions depends on other clients. All do, except those to the
// Sentinel events of the finder port, which continue while the cluster is closed.
func (c *conn) needsPublishers(space pubsub.Space, names [][]byte) bool {
	return slices.ContainsFunc(names, func(name []byte) bool { return c.finder == nil || !finder.MatchesSentinelChannel(space, name) })
}
