package multiraft_test

import (
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

var listKey = []byte("list")

// list is a state machine that appends each command to one value. All of its state is in the store, so only Apply has
// work to do.
type list struct{}

func (list) Apply(b *statestore.Batch, e multiraft.Applied, results []any) error {
	for i, command := range e.Commands {
		value, _, err := b.Get(listKey)
		if err != nil {
			return err
		}
		b.SetJoined(listKey, value, command)
		results[i] = len(value) + len(command)
	}
	return nil
}

func (list) Finish(*statestore.Batch)           {}
func (list) Restored(*statestore.Replica) error { return nil }
func (list) Committed(raft.Index)               {}

// node has the parts of one process. They serve all of its groups.
type node struct {
	id        raft.NodeID
	addr      string
	log       *logstore.Store
	states    *statestore.Store
	transport *transport.Transport
	host      *multiraft.Host
	server    *grpc.Server
}

func openNode(id raft.NodeID, dir string) *node {
	logger := slog.New(slog.DiscardHandler)
	onFatal := func(err error) { log.Fatal(err) } // A node must not continue after its disk has failed.
	n := &node{id: id}
	var err error
	n.log, err = logstore.Open(logstore.Options{Dir: filepath.Join(dir, "log"), Logger: logger, OnFatal: onFatal})
	check(err)

	// The host compacts the log after the state store has flushed. The store may flush before the host exists.
	var host atomic.Pointer[multiraft.Host]
	n.states, err = statestore.Open(statestore.Options{
		Dir: filepath.Join(dir, "state"), Logger: logger, OnFatal: onFatal,
		OnFlushed: func() {
			if h := host.Load(); h != nil {
				h.Flushed()
			}
		},
	})
	check(err)

	// Beyond loopback, set Credentials here, and grpc.Creds at the server.
	n.transport, err = transport.New(transport.Options{Logger: logger})
	check(err)
	n.host, err = multiraft.Open(multiraft.Options{
		Self: id, Log: n.log, States: n.states, Transport: n.transport, Logger: logger, OnFatal: onFatal,
	})
	check(err)
	host.Store(n.host)
	check(n.transport.Start(transport.Identity{ClusterID: "example", Self: id, Boot: uint64(time.Now().UnixNano())}, n.host))

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	n.addr = listener.Addr().String()
	n.server = grpc.NewServer(transport.ServerOptions()...)
	n.transport.Register(n.server)
	go n.server.Serve(n.transport.Listener(listener))
	return n
}

func (n *node) close() {
	n.server.Stop()
	n.transport.Close()
	n.host.Close()
	check(errors.Join(n.states.Close(), n.log.Close()))
}

// replicaOf returns the key of the node's replica. A replica's ID must never be used again in its group, so the node's ID
// will do only as long as no node leaves the group and returns.
func (n *node) replicaOf(g raft.GroupID) raft.ReplicaKey {
	return raft.ReplicaKey{Group: g, Replica: raft.ReplicaID(n.id)}
}

func (n *node) propose(g raft.GroupID, command string) (any, error) {
	done := make(chan multiraft.Result, 1)
	n.host.Propose(g, []byte(command), func(r multiraft.Result) { done <- r })
	result := <-done
	return result.Value, result.Err
}

// read is linearizable, at the leader and at a follower.
func (n *node) read(g raft.GroupID) (any, error) {
	done := make(chan error, 1)
	n.host.ReadIndex(g, multiraft.ReadOptions{Follower: true}, func(_ raft.Index, err error) { done <- err })
	if err := <-done; err != nil {
		return nil, err
	}
	value, _, err := n.states.Replica(n.replicaOf(g)).Get(listKey)
	return string(value), err
}

// retry tries the nodes in turn until one accepts the call. A proposal that gets ErrNotLeader has no effect, so it is
// safe to repeat. One that gets ErrUnknown is not: it may still be applied.
func retry(nodes []*node, call func(*node) (any, error)) any {
	for i := range 3000 {
		result, err := call(nodes[i%len(nodes)])
		if !errors.Is(err, multiraft.ErrNotLeader) {
			check(err)
			return result
		}
		time.Sleep(10 * time.Millisecond)
	}
	log.Fatal("the group has no leader")
	return nil
}

// This example runs two groups on three nodes, and then stops a node. Each node would usually be a process of its own.
func Example() {
	dir, err := os.MkdirTemp("", "lists")
	check(err)
	defer os.RemoveAll(dir)

	var nodes []*node
	members := raft.Membership{Epoch: 1}
	for id := raft.NodeID(1); id <= 3; id++ {
		nodes = append(nodes, openNode(id, filepath.Join(dir, fmt.Sprint(id))))
		members.Voters = append(members.Voters, raft.Member{Replica: raft.ReplicaID(id), Node: id})
	}
	const fruit, tools raft.GroupID = 2, 3
	for _, n := range nodes {
		for _, peer := range nodes {
			check(n.transport.SetAddr(peer.id, peer.addr))
		}
		// After a restart, the same calls resume the replicas from the disk.
		for _, g := range []raft.GroupID{fruit, tools} {
			check(n.host.Start(multiraft.ReplicaSpec{
				Group: g, Replica: n.replicaOf(g).Replica, First: members,
				NewStateMachine: func(*statestore.Replica) multiraft.StateMachine { return list{} },
			}))
		}
	}

	fmt.Println(retry(nodes, func(n *node) (any, error) { return n.propose(fruit, "apple;") }))
	fmt.Println(retry(nodes, func(n *node) (any, error) { return n.propose(fruit, "pear;") }))
	fmt.Println(retry(nodes, func(n *node) (any, error) { return n.propose(tools, "saw;") }))

	nodes[0].close()
	nodes = slices.Delete(nodes, 0, 1)
	fmt.Println(retry(nodes, func(n *node) (any, error) { return n.read(fruit) }))
	fmt.Println(retry(nodes, func(n *node) (any, error) { return n.read(tools) }))
	for _, n := range nodes {
		n.close()
	}
	// Output:
	// 6
	// 11
	// 4
	// apple;pear;
	// saw;
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
