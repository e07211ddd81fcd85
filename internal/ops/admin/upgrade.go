package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	levels "github.com/flotilla-kv/flotilla/internal/protocol"
)

// callUpgrade requests the feature levels, and raises the cluster's level if r says so. Release 0.1.0 lacks
// this RPC, so if the server runs that release, the other nodes are tried.
func (c *Client) callUpgrade(ctx context.Context, r *flotillav1.UpgradeRequest) (*flotillav1.UpgradeStatus, error) {
	call := func(ctx context.Context, upgrades flotillav1.UpgradesClient) (*flotillav1.UpgradeStatus, error) {
		return upgrades.Upgrade(ctx, r)
	}
	s, err := CallService(ctx, c, c.timeoutPerServer(), flotillav1.NewUpgradesClient, call)
	if !errors.Is(err, ErrUnknownCall) {
		return s, err
	}
	var upgradeStatus *flotillav1.UpgradeStatus
	m, lacksRPC, mapErr := c.CallEachNode(ctx, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		upgradeStatus, err = call(ctx, flotillav1.NewUpgradesClient(conn))
		return err
	})
	if mapErr != nil {
		return nil, err // The server is not a Flotilla node.
	}
	if upgradeStatus == nil {
		upgradeStatus = &flotillav1.UpgradeStatus{Level: levels.Lowest, Next: levels.Lowest}
		for _, n := range m.Nodes {
			level := &flotillav1.NodeLevel{NodeId: n.Id, Name: n.Name}
			if lacksRPC[n.Addr] {
				level.Version, level.Highest, level.Prepared = levels.Release(levels.Lowest), levels.Lowest, levels.Lowest
			}
			upgradeStatus.Nodes = append(upgradeStatus.Nodes, level)
		}
	}
	return upgradeStatus, nil
}

// CallEachNode calls the nodes of the shard map in turn until one call succeeds. lacksRPC is true for the addresses
// of the nodes that do not implement the RPC.
func (c *Client) CallEachNode(ctx context.Context, call func(context.Context, grpc.ClientConnInterface) error) (m *flotillav1.ShardMap, lacksRPC map[string]bool, err error) {
	m, err = Call(ctx, c, flotillav1.ClusterClient.GetMap, &flotillav1.GetMapRequest{AnyHash: true})
	if err != nil {
		return nil, nil, err
	}
	nodes, err := c.ConnectNodes()
	if err != nil {
		return nil, nil, err
	}
	defer nodes.Close()
	nodes.AddMembers(m.ClusterId, m.Nodes...)
	type member struct {
		addr string
		conn grpc.ClientConnInterface
	}
	// All nodes are dialed at once, so that dead ones do not delay the others. nodes.Close ends the pending calls.
	members := make(chan member, len(m.Nodes))
	for _, n := range m.Nodes {
		conn, err := nodes.Conn(n.Addr)
		go func() {
			if err != nil || !belongsToCluster(ctx, conn, m.ClusterId) {
				conn = nil
			}
			members <- member{n.Addr, conn}
		}()
	}
	lacksRPC = make(map[string]bool)
	for range m.Nodes {
		next := <-members
		if next.conn == nil {
			continue
		}
		callCtx, cancel := context.WithTimeout(ctx, CallTimeout)
		err := call(callCtx, next.conn)
		cancel()
		if err == nil {
			return m, lacksRPC, nil
		}
		lacksRPC[next.addr] = status.Code(err) == codes.Unimplemented
	}
	return m, lacksRPC, ctx.Err()
}

// belongsToCluster reports whether the node behind conn confirms within ConnectTimeout that it belongs to the
// cluster.
func belongsToCluster(ctx context.Context, conn grpc.ClientConnInterface, cluster string) bool {
	ctx, cancel := context.WithTimeout(ctx, ConnectTimeout)
	defer cancel()
	m, err := flotillav1.NewClusterClient(conn).GetMap(ctx, &flotillav1.GetMapRequest{AnyHash: true})
	return err == nil && m.ClusterId == cluster
}

// StatusWithVersions returns the status, including the versions of all nodes. Release 0.1.0 does not collect them,
// so if the server runs that release, the other nodes are tried.
func (c *Client) StatusWithVersions(ctx context.Context) (*flotillav1.ClusterStatus, error) {
	s, err := c.Status(ctx, false /* shards */)
	if err != nil || s.Level != 0 {
		return s, err
	}
	_, _, err = c.CallEachNode(ctx, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		newer, err := flotillav1.NewClusterClient(conn).GetStatus(ctx, new(flotillav1.GetStatusRequest))
		if err == nil && newer.Level == 0 {
			return status.Error(codes.Unimplemented, "the node does not collect versions")
		}
		if err == nil {
			s = newer
		}
		return err
	})
	for _, n := range s.Nodes {
		if s.Level == 0 && n.Replicas >= 0 { // The node has responded, and no node runs a newer release.
			n.Version, n.Protocol, n.Level = levels.Release(levels.Lowest), levels.Lowest, levels.Lowest
		}
	}
	return s, err
}

const (
	// finishPollInterval is the interval at which FinishUpgrade polls the cluster.
	finishPollInterval = 200 * time.Millisecond
	// finishGrace is how long FinishUpgrade waits for nodes that may be starting.
	finishGrace = 3 * time.Second
)

// UpgradeStatus returns the feature levels of the cluster and its nodes.
func (c *Client) UpgradeStatus(ctx context.Context) (*flotillav1.UpgradeStatus, error) {
	return c.callUpgrade(ctx, new(flotillav1.UpgradeRequest))
}

// FinishOptions configure FinishUpgrade.
type FinishOptions struct {
	Timeout time.Duration
	// AdoptClients and Force are as in flotillav1.UpgradeRequest.
	AdoptClients, Force bool
	// OnStatus is called with each response of the cluster. It may be nil.
	OnStatus func(*flotillav1.UpgradeStatus)
}

// FinishUpgrade raises the feature level, and waits until all groups have it.
func (c *Client) FinishUpgrade(ctx context.Context, o FinishOptions) (*flotillav1.UpgradeStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	began := time.Now()
	for {
		s, err := c.callUpgrade(ctx, &flotillav1.UpgradeRequest{Finish: true, AdoptClients: o.AdoptClients, Force: o.Force})
		if err != nil {
			return nil, err
		}
		if o.OnStatus != nil {
			o.OnStatus(s)
		}
		if s.Level >= s.Next && len(s.WaitingFor) == 0 {
			return s, nil
		}
		starting := slices.ContainsFunc(s.Nodes, func(n *flotillav1.NodeLevel) bool { return n.Highest == 0 })
		if s.Level < s.Next && (!starting || time.Since(began) >= finishGrace) {
			return nil, notFinished(s)
		}
		if tick.Sleep(ctx, finishPollInterval) != nil {
			return nil, notFinished(s)
		}
	}
}

// notFinished returns an error that says what holds up the upgrade.
func notFinished(s *flotillav1.UpgradeStatus) error {
	what := "the upgrade cannot be finished yet, and nothing has changed"
	switch {
	case s.Level >= s.Next:
		what = fmt.Sprintf("the cluster has feature level %d, but not all groups have it yet. They get it without this command", s.Level)
	case slices.ContainsFunc(s.Nodes, func(n *flotillav1.NodeLevel) bool { return n.Prepared > s.Level }):
		what = "the upgrade is not finished yet. The cluster finishes it by itself when nothing is in the way"
	}
	return errors.New(what + ". Waiting for " + strings.Join(s.WaitingFor, "; "))
}
