package resp

import (
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
)

// Closure tells whether the cluster is frozen or a standby. The groups then refuse commands on keys by themselves.
// But subscribers and blocked clients would wait for ever, while their messages and elements go to another cluster.
type Closure interface {
	// Refusal returns why clients belong at another cluster, or "" if they may stay. It must not block.
	Refusal() string
}

// closureCheckEvery is how often the server checks whether it has to dismiss waiting clients.
const closureCheckEvery = time.Second

// closureFault returns an error line if clients belong at another cluster.
func (s *Server) closureFault() string {
	if s.options.Closure == nil {
		return ""
	}
	if why := s.options.Closure.Refusal(); why != "" {
		return notApplied + why
	}
	return ""
}

// failIfClosed replies with an error if clients belong at another cluster, and reports whether it did.
func (j *job) failIfClosed() bool {
	fault := j.c.server.closureFault()
	if fault != "" {
		j.fail(fault)
	}
	return fault != ""
}

// followClosure dismisses waiting clients while the cluster is closed, until ended is closed. Their libraries then
// reconnect, and a load balancer leads them to the cluster that serves.
func (s *Server) followClosure(ended <-chan struct{}) {
	ticker := time.NewTicker(closureCheckEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ended:
			return
		}
		if s.blocked.blocked() > 0 || s.pubsub.HasSubscribers() {
			s.dismissIfClosed()
		}
	}
}

func (s *Server) dismissIfClosed() {
	fault := s.closureFault()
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
		if c.subs != nil && c.needsPublishers(space, c.subs.all(space)) {
			return true
		}
	}
	return false
}

// needsPublishers reports whether subscriptions are for more than the Sentinel events of the finder port, which go on
// while the cluster is closed.
func (c *conn) needsPublishers(space pubsub.Space, names [][]byte) bool {
	return slices.ContainsFunc(names, func(name []byte) bool { return c.finder == nil || !isForSentinel(space, name) })
}
