package peer_test

import (
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/raft/peer"
)

// network connects three peers in one process. Calls to a peer that has not
// started yet fail.
type network struct {
	mu    sync.Mutex // mu guards peers.
	peers [3]*peer.Raft
}

func (n *network) join(me int, rf *peer.Raft) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peers[me] = rf
}

// start starts a command at the leader. It returns false if no peer leads.
func (n *network) start(command string) bool {
	return slices.ContainsFunc(n.peers[:], func(rf *peer.Raft) bool {
		_, _, isLeader := rf.Start([]byte(command))
		return isLeader
	})
}

// connection is a peer's connection to another peer.
type connection struct {
	net *network
	to  int
}

func (w connection) Call(_ string, args, reply any) bool {
	w.net.mu.Lock()
	rf := w.net.peers[w.to]
	w.net.mu.Unlock()
	if rf == nil {
		return false
	}
	rf.Deliver(args.(*peer.DeliverArgs), reply.(*peer.DeliverReply))
	return true
}

// discardPersister is a persister for a process that never restarts.
type discardPersister struct{}

func (discardPersister) Save(_, _ []byte)      {}
func (discardPersister) ReadRaftState() []byte { return nil }
func (discardPersister) ReadSnapshot() []byte  { return nil }
func (discardPersister) RaftStateSize() int    { return 0 }
