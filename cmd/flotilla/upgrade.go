package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	levels "github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
)

func newUpgradeCommand(g *globals) *cobra.Command {
	return newParentCommand("upgrade", "Finish an upgrade to a new release, and show what it waits for",
		`To upgrade a cluster, restart its nodes one after the other with the new release.
The cluster keeps serving, and you can go back to the earlier release in the
same way. When all nodes run the new release and you will not go back, run
"flotilla upgrade finish". Only then does the cluster use new log and file formats.`,
		newUpgradeStatusCommand(g), newUpgradeFinishCommand(g))
}

func newUpgradeStatusCommand(g *globals) *cobra.Command {
	return showing(g, &cobra.Command{
		Use:   "status",
		Short: "Show the versions of all nodes, and what the upgrade waits for",
		Long: `Show the feature level of the cluster, the level that "flotilla upgrade finish"
would set, the version of each node, and what has to happen first.

SUPPORTS is the highest feature level that the node's version supports. PREPARED
is the level that its files are prepared for: earlier versions refuse to open
them.`,
	}, func(ctx context.Context, g *globals, _ []string) (*flotillav1.UpgradeStatus, error) {
		return askUpgrade(ctx, g, false)
	}, toUpgradeJSON, printUpgrade)
}

func newUpgradeFinishCommand(g *globals) *cobra.Command {
	var timeout time.Duration
	command := &cobra.Command{
		Use:   "finish",
		Short: "Let the cluster use what is new. This cannot be undone",
		Long: `Raise the feature level of the cluster to the highest that its nodes support.
This cannot be undone: afterwards, earlier releases can neither join the cluster
nor open the data directories.

All nodes must run and support the level. If one is down or too old, the command
names it and changes nothing: start it, upgrade it, or remove it from the
cluster.

The command returns when all groups have the new level, which usually takes less
than a second. It can be repeated at any time. If there is nothing to finish, it
says so and succeeds.`,
		Args: checkArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if timeout <= 0 {
				return usagef("--timeout %v: want more than 0", timeout)
			}
			before, err := askUpgrade(c.Context(), g, false)
			if err != nil {
				return err
			}
			if before.Level >= before.Next && len(before.WaitingFor) == 0 {
				fmt.Fprintf(c.OutOrStdout(), "nothing to finish: the cluster has feature level %d, the highest that its nodes support\n", before.Level)
				return nil
			}
			after, err := finishUpgrade(c.Context(), g, timeout, c.ErrOrStderr())
			if err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), "the upgrade is finished: the cluster has feature level %d\nreleases before %s can no longer join it or open its data\n",
				after.Level, levels.Release(after.Level))
			return nil
		},
	}
	command.Flags().DurationVar(&timeout, "timeout", time.Minute, "how long to wait for nodes that are just starting, and for groups")
	return command
}

// askUpgrade asks for the feature levels, or with finish raises that of the cluster. If the server is of the first
// release, which does not know the question, it asks the other nodes.
func askUpgrade(ctx context.Context, g *globals, finish bool) (*flotillav1.UpgradeStatus, error) {
	question := func(ctx context.Context, upgrades flotillav1.UpgradesClient) (*flotillav1.UpgradeStatus, error) {
		return upgrades.Upgrade(ctx, &flotillav1.UpgradeRequest{Finish: finish})
	}
	s, err := askService(ctx, g, g.askShare(), flotillav1.NewUpgradesClient, question)
	if !errors.Is(err, errUnknownCall) {
		return s, err
	}
	var found *flotillav1.UpgradeStatus
	m, old, mapErr := askOthers(ctx, g, func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		found, err = question(ctx, flotillav1.NewUpgradesClient(conn))
		return err
	})
	if mapErr != nil {
		return nil, err // it is another program
	}
	if found == nil {
		found = &flotillav1.UpgradeStatus{Level: levels.Lowest, Next: levels.Lowest}
		for _, n := range m.Nodes {
			one := &flotillav1.NodeLevel{NodeId: n.Id, Name: n.Name}
			if old[n.Addr] {
				one.Version, one.Highest, one.Prepared = levels.Release(levels.Lowest), levels.Lowest, levels.Lowest
			}
			found.Nodes = append(found.Nodes, one)
		}
	}
	return found, nil
}

// askOthers asks the nodes in the shard map in turn until one can answer. old has the addresses of the nodes that do
// not know the question.
func askOthers(ctx context.Context, g *globals, question func(context.Context, grpc.ClientConnInterface) error) (m *flotillav1.ShardMap, old map[string]bool, err error) {
	m, err = ask(ctx, g, flotillav1.ClusterClient.GetMap, new(flotillav1.GetMapRequest))
	if err != nil {
		return nil, nil, err
	}
	nodes, err := newClusterNodes(g)
	if err != nil {
		return nil, nil, err
	}
	defer nodes.close()
	nodes.learn(m.ClusterId, m.Nodes...)
	type member struct {
		addr string
		conn grpc.ClientConnInterface
	}
	// All nodes are dialed at once, so that dead ones do not delay the others. These calls end with nodes.close.
	members := make(chan member, len(m.Nodes))
	for _, n := range m.Nodes {
		conn, err := nodes.Conn(n.Addr)
		go func() {
			if err != nil || !leadsToCluster(ctx, conn, m.ClusterId) {
				conn = nil
			}
			members <- member{n.Addr, conn}
		}()
	}
	old = make(map[string]bool)
	for range m.Nodes {
		next := <-members
		if next.conn == nil {
			continue
		}
		asking, cancel := context.WithTimeout(ctx, askTimeout)
		err := question(asking, next.conn)
		cancel()
		if err == nil {
			return m, old, nil
		}
		old[next.addr] = status.Code(err) == codes.Unimplemented
	}
	return m, old, ctx.Err()
}

// leadsToCluster reports whether a node confirms within connectTimeout that it belongs to a cluster.
func leadsToCluster(ctx context.Context, conn grpc.ClientConnInterface, cluster string) bool {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	m, err := flotillav1.NewClusterClient(conn).GetMap(ctx, new(flotillav1.GetMapRequest))
	return err == nil && m.ClusterId == cluster
}

// getVersions asks for the status with the versions of all nodes. The first release does not collect them.
func getVersions(ctx context.Context, g *globals, _ []string) (*flotillav1.ClusterStatus, error) {
	s, err := getStatus(ctx, g, false)
	if err != nil || s.Level != 0 {
		return s, err
	}
	_, _, err = askOthers(ctx, g, func(ctx context.Context, conn grpc.ClientConnInterface) error {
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
		if s.Level == 0 && n.Replicas >= 0 { // it has answered, and no node is newer
			n.Version, n.Protocol, n.Level = levels.Release(levels.Lowest), levels.Lowest, levels.Lowest
		}
	}
	return s, err
}

// Times of finishUpgrade.
const (
	finishLook  = 200 * time.Millisecond // between two looks at the cluster
	finishGrace = 3 * time.Second        // for nodes that may just be starting
)

// finishUpgrade raises the feature level and waits until all groups have it. It shows on notes what it
// waits for.
func finishUpgrade(ctx context.Context, g *globals, timeout time.Duration, notes io.Writer) (*flotillav1.UpgradeStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	bar, began := newBar(notes), time.Now()
	defer bar.clear()
	for {
		s, err := askUpgrade(ctx, g, true)
		if err != nil {
			return nil, err
		}
		if s.Level >= s.Next && len(s.WaitingFor) == 0 {
			return s, nil
		}
		bar.show(s.WaitingFor)
		starting := slices.ContainsFunc(s.Nodes, func(n *flotillav1.NodeLevel) bool { return n.Highest == 0 })
		if s.Level < s.Next && (!starting || time.Since(began) >= finishGrace) {
			return nil, notFinished(s)
		}
		select {
		case <-time.After(finishLook):
		case <-ctx.Done():
			return nil, notFinished(s)
		}
	}
}

// nextLevel returns the level that the cluster could be raised to; 0: it has the highest that all nodes
// support, or some are not known.
func nextLevel(s *flotillav1.ClusterStatus) uint32 {
	next := uint32(math.MaxUint32)
	for _, n := range s.Nodes {
		if n.Node.GetState() != "removed" {
			next = min(next, n.Protocol)
		}
	}
	if s.Level == 0 || len(s.Nodes) == 0 || next <= s.Level {
		return 0
	}
	return next
}

// notFinished is the error that something holds up the upgrade.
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

func printUpgrade(out io.Writer, s *flotillav1.UpgradeStatus) error {
	fmt.Fprintf(out, "feature level %d\n\n", s.Level)
	t := newTable(out, "node", "name", "version", "supports", "prepared")
	for _, n := range s.Nodes {
		t.row(n.NodeId, n.Name, cmp.Or(n.Version, "-"), named(uint64(n.Highest)), named(uint64(n.Prepared)))
	}
	if err := t.flush(); err != nil {
		return err
	}
	fmt.Fprintln(out)
	for _, what := range s.WaitingFor {
		fmt.Fprintf(out, "waiting for: %s\n", what)
	}
	switch {
	case s.Level < s.Next && len(s.WaitingFor) == 0:
		fmt.Fprintf(out, "all nodes support feature level %d: run \"flotilla upgrade finish\" when you will not go back to the earlier release\n", s.Next)
	case len(s.WaitingFor) == 0:
		fmt.Fprintln(out, "nothing to finish")
	}
	return nil
}

type upgradeJSON struct {
	Level      uint32           `json:"level"`
	Next       uint32           `json:"next"`
	Nodes      []nodeLevelJSON  `json:"nodes"`
	Groups     []groupLevelJSON `json:"groups"`
	WaitingFor []string         `json:"waiting_for"`
}

type nodeLevelJSON struct {
	ID       uint64 `json:"id"`
	Name     string `json:"name"`
	Version  string `json:"version"`
	Supports uint32 `json:"supports"`
	Prepared uint32 `json:"prepared"`
	Problem  string `json:"problem"`
}

type groupLevelJSON struct {
	ID      uint64 `json:"id"`
	Level   uint32 `json:"level"`
	Problem string `json:"problem"`
}

func toUpgradeJSON(s *flotillav1.UpgradeStatus) upgradeJSON {
	return upgradeJSON{Level: s.Level, Next: s.Next,
		Nodes: report.Each(s.Nodes, func(n *flotillav1.NodeLevel) nodeLevelJSON {
			return nodeLevelJSON{ID: n.NodeId, Name: n.Name, Version: n.Version, Supports: n.Highest, Prepared: n.Prepared, Problem: n.Problem}
		}),
		Groups: report.Each(s.Groups, func(g *flotillav1.GroupLevel) groupLevelJSON {
			return groupLevelJSON{ID: g.Group, Level: g.Level, Problem: g.Problem}
		}),
		WaitingFor: report.Each(s.WaitingFor, plainText)}
}
