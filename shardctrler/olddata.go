package shardctrler

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file upgrades a cluster whose data is too old for this build to serve. The feature level says which formats nodes may
// write, and protocol.Serving is the lowest one at which this build serves. A cluster below it raises its level by itself.
// Each step can be repeated after a crash:
//
//  1. A node with such files starts no replica, and asks the other members for their levels. While it waits, it can go
//     back to its old release. See mayRaiseFiles.
//  2. It prepares its files, and starts its replicas. From then on it refuses builds that lack the level.
//  3. The leader of the config group commits the level. Until then it takes no order and runs no planner.
//  4. The leaders of the other groups see the level in the shard map, and commit it.
//
// A leader of release 0.8.0 takes step 3 only if all members answer, and serves at the old level meanwhile. So a node
// of this build leaves the lead of groups to such nodes; see yieldGroups.

const (
	// oldDataPause is the time between two rounds of questions to the members.
	oldDataPause = 500 * time.Millisecond
	// forcedAfter is how long even a forced node waits for silent members. Right after its start, it may not reach an old
	// node that is running.
	forcedAfter = 5 * time.Second
)

// errBelowServing refuses a command that the config group takes only at protocol.Serving. Callers retry.
var errBelowServing = status.Errorf(codes.Unavailable, "the cluster is being raised to feature level %d", protocol.Serving)

// isAllowedBelowServing reports whether the config group takes a command at any level.
func isAllowedBelowServing(command topology.Command) bool {
	switch command.(type) {
	case topology.Init, topology.TakeOver, topology.RaiseLevel:
		return true
	}
	return false
}

// StartOnOldData replaces Attach and Start on a node whose files are below protocol.Serving. In the background, it waits
// until the node may prepare them, and calls open. That function must prepare the files, call Attach and report whether it
// has succeeded. If isForced is set, the node waits only briefly for members that are silent.
func (c *Controller) StartOnOldData(isForced bool, open func() bool) {
	c.oldDataWait.Store(new("the other nodes, to upgrade old data"))
	c.running.Go(func() {
		if (oldData{c}).awaitMembers(c.ctx, isForced) && open() {
			c.oldDataWait.Store(nil)
			c.Start()
		}
	})
}

// CheckOpened returns an error that callers may retry while the node waits to open old data.
func (c *Controller) CheckOpened() error {
	if waitingFor := c.oldDataWait.Load(); waitingFor != nil {
		return status.Errorf(codes.Unavailable, "node %s is waiting for %s", c.options.Registration.Name, *waitingFor)
	}
	return nil
}

// oldData takes the steps of this node that need the other members.
type oldData struct{ c *Controller }

// awaitMembers returns true as soon as this node may prepare its files, or false if ctx ends first.
func (o oldData) awaitMembers(ctx context.Context, isForced bool) bool {
	c := o.c
	m := c.maps.Current()
	if m == nil { // The node has stopped during its registration, so it has no replica.
		return true
	}
	for began := time.Now(); ; {
		members := askMembers(ctx, newClusterLevels(m, nil), localUpgradeSteps(o)).nodes
		if ctx.Err() != nil { // The members may only seem silent.
			return false
		}
		isPatient := time.Since(began) < forcedAfter
		mayRaise, waitingFor := mayRaiseFiles(members, isForced && !isPatient)
		if mayRaise {
			c.logger.Info("upgrading the data of an earlier release", "level", protocol.Serving)
			return true
		}
		// A forced node that is about to go on has nothing to advise.
		if isAdvice := !isForced || !isPatient; isAdvice && *c.oldDataWait.Swap(&waitingFor) != waitingFor {
			c.logger.Warn("the data is of an earlier release, and no replica runs yet", "waiting_for", waitingFor)
		}
		sleep(ctx, oldDataPause)
	}
}

// mayRaiseFiles decides whether a node prepares its files for protocol.Serving, which ends its way back. It does so if
// that cuts off no member, or if another member has already decided it. Otherwise it says what it waits for.
func mayRaiseFiles(members []*memberLevels, isForced bool) (mayRaise bool, waitingFor string) {
	var old, silent []string
	for _, n := range members {
		switch {
		case n.response == nil:
			silent = append(silent, n.name)
		case n.response.Prepared >= protocol.Serving:
			return true, ""
		case n.response.Highest < protocol.Serving:
			old = append(old, n.name)
		}
	}
	slices.Sort(old)
	slices.Sort(silent)
	release := protocol.Release(protocol.Serving)
	switch {
	case len(old) > 0:
		return false, fmt.Sprintf("the nodes with a release before %s (%s): stop all nodes and start them with this release, "+
			"or upgrade node by node to %[1]s first", release, strings.Join(old, ", "))
	case len(silent) > 0 && !isForced:
		return false, fmt.Sprintf("the other nodes (%s), to upgrade data from before release %s: start them with this release. "+
			"If one is lost, restart this node with --upgrade-data", strings.Join(silent, ", "), release)
	}
	return true, ""
}

// raiseToServing returns the command with which the config group's leader raises a cluster that is below protocol.Serving.
// It lists silent members too. Waiting for them could last for ever, because only the planner can remove a node. This
// is safe: the leader refuses builds that lack the level, and any other node prepares its files when it sees the map.
func raiseToServing(in TurnInput) topology.RaiseLevel {
	command := topology.RaiseLevel{Level: protocol.Serving, By: fmt.Sprintf("node %d, which serves at no lower level", in.Self)}
	var silent []raft.NodeID
	for _, n := range in.State.Nodes {
		if n.State == shardmap.NodeRemoved {
			continue
		}
		command.Nodes = append(command.Nodes, n.ID)
		if n.ID != in.Self && !in.Alive(n.ID) {
			silent = append(silent, n.ID)
		}
	}
	if len(silent) > 0 {
		command.By += fmt.Sprintf("; silent nodes: %v", silent)
	}
	return command
}

// yieldGroups hands the groups that this node leads to nodes of an earlier release, until the cluster has
// protocol.Serving. Those nodes can serve them meanwhile, and this one cannot. It keeps the config group, which it raises.
func (o oldData) yieldGroups(ctx context.Context) {
	c := o.c
	for ctx.Err() == nil {
		changed, m := c.maps.Changed(), c.maps.Current()
		_, host, _ := c.parts()
		switch {
		case m == nil || host == nil:
			sleep(ctx, time.Hour, changed, c.viewChanged())
		case m.Level >= protocol.Serving:
			return
		default:
			o.yieldOnce(ctx, host, m)
			sleep(ctx, oldDataPause, changed)
		}
	}
}

func (o oldData) yieldOnce(ctx context.Context, host Groups, m *shardmap.Map) {
	led := slices.DeleteFunc(host.Statuses(), func(g GroupStatus) bool { return !g.IsLeader || g.Group == raft.ConfigGroup })
	if len(led) == 0 {
		return
	}
	responses := make(map[raft.NodeID]*flotillav1.PrepareLevelResponse)
	for _, n := range askMembers(ctx, newClusterLevels(m, nil), localUpgradeSteps(o)).nodes {
		responses[n.id] = n.response
	}
	for _, g := range led {
		for _, voter := range g.Membership.Voters {
			if responses[voter.Node].GetHighest() == protocol.Serving && host.Transfer(g.Group, voter.Replica) == nil {
				break
			}
		}
	}
}
