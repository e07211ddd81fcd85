package resp

import (
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Forwarding counts the commands of a port since the server started. A transaction counts as one command.
type Forwarding struct {
	// Commands counts the commands on keys. Those that were refused or redirected do not count.
	Commands uint64
	// Forwarded counts those of them that had a key whose group this node did not lead. That includes reads from the
	// node's own replica, because they need a message to the leader too.
	Forwarded uint64
}

// portForwarding holds the counts of the Redis port and of the finder port, which serves Redis Cluster and Sentinel clients.
type portForwarding struct{ redis, finder Forwarding }

// add adds the counts of a connection.
func (p *portForwarding) add(c *conn) {
	sum := &p.redis
	if c.finder != nil {
		sum = &p.finder
	}
	// The reader raises these counters in the opposite order, so the share never exceeds 1.
	sum.Forwarded += c.forwarding.forwarded.Load()
	sum.Commands += c.forwarding.commands.Load()
}

// Forwarding returns the counts of the Redis port and of the finder port. It visits all connections.
func (s *Server) Forwarding() (redis, finder Forwarding) {
	s.conns.mu.Lock()
	defer s.conns.mu.Unlock()
	sum := s.conns.closedForwarding
	for _, c := range s.conns.byID {
		sum.add(c)
	}
	return sum.redis, sum.finder
}

// forwardingCounter counts the commands of one connection, so that connections share no counter. Only the reader
// changes it.
type forwardingCounter struct {
	backend Backend
	// self caches the ID of this node.
	self raft.NodeID
	// hasKey and isForwarded describe the current command.
	hasKey, isForwarded bool

	commands, forwarded atomic.Uint64
}

// addKey records that the current command has a key in a shard.
func (f *forwardingCounter) addKey(shard shardmap.ShardID) {
	if !f.hasKey {
		f.hasKey = true
		f.commands.Add(1)
	}
	if f.isForwarded {
		return
	}
	if f.self == 0 {
		f.self = raft.NodeID(f.backend.Identity().NodeID)
	}
	if m := f.backend.Map(); m != nil && f.backend.Leader(m.Shards[shard].Group) != f.self {
		f.isForwarded = true
		f.forwarded.Add(1)
	}
}

// beginCommand makes later keys count toward a new command.
func (f *forwardingCounter) beginCommand() { f.hasKey, f.isForwarded = false, false }
