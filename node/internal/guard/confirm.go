package guard

import (
	"context"
	"slices"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	confirmTimeout = time.Second            // for which a change waits for the nodes
	answerTime     = 250 * time.Millisecond // that is left of the caller's deadline, so that it learns of the change
	confirmPause   = 20 * time.Millisecond  // between two questions to a node of 0.3.0, which answers at once
)

// unconfirmed waits until all nodes have stored a revision of the users, and returns the names of those that have not
// said so in time. It does not wait for nodes that are down.
func (g *Guard) unconfirmed(ctx context.Context, revision uint64) (names []string) {
	timeout := confirmTimeout
	if deadline, has := ctx.Deadline(); has {
		timeout = min(timeout, time.Until(deadline)-answerTime)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	nodes := g.options.Users.Map().Nodes
	confirmed := make([]bool, len(nodes))
	var asked sync.WaitGroup
	for i, n := range nodes {
		if n.State != shardmap.NodeDown || n.Name == g.options.Name {
			asked.Go(func() { confirmed[i] = g.confirms(ctx, n, revision) })
		}
	}
	asked.Wait()
	for i, n := range nodes {
		if !confirmed[i] {
			names = append(names, n.Name)
		}
	}
	return names
}

// confirms asks one node, until it has the revision or cannot be reached.
func (g *Guard) confirms(ctx context.Context, n shardmap.Node, revision uint64) bool {
	r := &flotillav1.GetUsersRequest{AwaitRevision: revision}
	if n.Name == g.options.Name {
		has, _ := g.options.Cluster.UsersRevision(ctx, r)
		return has.GetRevision() >= revision
	}
	for _, conn := range g.options.Cluster.Conns(n.ID) {
		for {
			has, err := flotillav1.NewAccessClient(conn).GetUsers(ctx, r)
			if has.GetRevision() >= revision {
				return true
			}
			if err != nil || tick.Sleep(ctx, confirmPause) != nil {
				break
			}
		}
	}
	return false
}

// outdated returns the names of the nodes that have older users than another one. A record is nil if its node did not
// answer. Nodes that tell no revision are left out, because those of 0.3.0 never do.
func outdated(nodes []shardmap.Node, records []*flotillav1.AccessRecord) (names []string) {
	latest := uint64(0)
	for _, r := range records {
		latest = max(latest, r.GetUsersRevision())
	}
	for i, r := range records {
		if has := r.GetUsersRevision(); has != 0 && has < latest {
			names = append(names, nodes[i].Name)
		}
	}
	slices.Sort(names)
	return names
}
