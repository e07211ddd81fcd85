package guard

import (
	"context"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// confirmTimeout is how long a change of users waits for all nodes to confirm it.
	confirmTimeout = time.Second
	// responseMargin is the part of the caller's deadline that is reserved for sending the response.
	responseMargin = 250 * time.Millisecond
)

// AwaitConfirmations waits until all nodes have stored the given revision of the users, and returns the names of those that
// have not confirmed in time. It does not wait for nodes that are down.
func (g *Guard) AwaitConfirmations(ctx context.Context, revision uint64) (names []string) {
	timeout := confirmTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)-responseMargin)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	nodes := g.options.Users.Map().Nodes
	confirmed := make([]bool, len(nodes))
	var calls sync.WaitGroup
	for i, n := range nodes {
		if n.State != shardmap.NodeDown || n.ID == g.options.Self() {
			calls.Go(func() { confirmed[i] = g.awaitRevision(ctx, n, revision) })
		}
	}
	calls.Wait()
	for i, n := range nodes {
		if !confirmed[i] {
			names = append(names, n.Name)
		}
	}
	return names
}

// awaitRevision waits until one node has the revision. It returns false if the node is unreachable, or if ctx ends.
func (g *Guard) awaitRevision(ctx context.Context, n shardmap.Node, revision uint64) bool {
	r := &flotillav1.GetUsersRequest{AwaitRevision: revision}
	if n.ID == g.options.Self() {
		users, _ := g.options.Cluster.UsersRevision(ctx, r)
		return users.GetRevision() >= revision
	}
	for _, conn := range g.options.Cluster.Conns(n.ID) {
		if users, _ := flotillav1.NewAccessClient(conn).GetUsers(ctx, r); users.GetRevision() >= revision {
			return true
		}
	}
	return false
}

// outdatedNodes returns the names of the nodes whose revision of the users is not the latest. records[i] is nil if nodes[i]
// did not respond. A node that has no users yet is skipped.
func outdatedNodes(nodes []shardmap.Node, records []*flotillav1.AccessRecord) (names []string) {
	latest := uint64(0)
	for _, r := range records {
		latest = max(latest, r.GetUsersRevision())
	}
	for i, r := range records {
		if revision := r.GetUsersRevision(); revision != 0 && revision < latest {
			names = append(names, nodes[i].Name)
		}
	}
	slices.Sort(names)
	return names
}
