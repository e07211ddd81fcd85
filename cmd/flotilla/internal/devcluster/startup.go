package devcluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/serve"
	"github.com/flotilla-kv/flotilla/internal/network/hosts"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	levels "github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	readyTimeoutBase = 60 * time.Second
	// readyTimeoutPerGroup is added to readyTimeoutBase for each group. Starting 10,000 groups takes a minute on two slow cores.
	readyTimeoutPerGroup = 20 * time.Millisecond
	// upgradeTimeout limits how long the start waits for an upgrade.
	upgradeTimeout = 10 * time.Second
)

// readyTimeout limits the time that the cluster or a node may take to start.
func (s Shape) readyTimeout() time.Duration {
	return (readyTimeoutBase + time.Duration(s.Groups)*readyTimeoutPerGroup).Round(time.Second)
}

func (s Shape) withReadyTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, s.readyTimeout(), fmt.Errorf("the cluster was not ready within %s", s.readyTimeout()))
}

// bringUp starts all nodes, and returns when the cluster serves with the requested settings.
func (c *cluster) bringUp(ctx context.Context, isNew bool) error {
	start := c.restartNodes
	if isNew {
		start = c.createNodes
	}
	if err := start(ctx); err != nil {
		return err
	}
	for _, m := range c.running() {
		serve.PrintAddresses(c.out, m.node)
	}
	if err := c.waitAllReady(ctx, isNew); err != nil {
		return err
	}
	finishUpgrade(ctx, c.out, c.adminClient())
	return c.options.applySettings(ctx, c.adminClient())
}

// createNodes starts the nodes of a new cluster one after the other, so that node1 gets ID 1.
func (c *cluster) createNodes(ctx context.Context) error {
	ctx, cancel := c.record.withReadyTimeout(ctx)
	defer cancel()
	for i := range c.slots {
		err := c.launch(i)
		switch {
		case err != nil:
		case i == 0:
			err = c.initialize(ctx, c.slots[i].member.node)
		default:
			err = c.slots[i].member.node.WaitRegistered(ctx)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", nodeName(i), withPortAdvice(err))
		}
	}
	return nil
}

// restartNodes starts the nodes of an existing cluster in parallel, because each has a log to read.
func (c *cluster) restartNodes(context.Context) error {
	members := make([]*member, len(c.slots))
	errs := make([]error, len(c.slots))
	var starts sync.WaitGroup
	for i, s := range c.slots {
		if s.isRemoved {
			c.reportRemoval(nodeName(i))
			continue
		}
		options := c.nodeOptions(i)
		starts.Go(func() { members[i], errs[i] = startMember(options, c.out, c.failures) })
	}
	starts.Wait()
	for i, m := range members {
		c.slots[i].member = m
	}
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return fmt.Errorf("%s: %w", nodeName(i), withPortAdvice(errs[i])) // The other errors are usually the same.
	}
	return nil
}

// withPortAdvice names the flag to change if err says that a port is in use. It also matches the system's text,
// because the gossip library does not wrap its errors.
func withPortAdvice(err error) error {
	switch port, isInUse := errors.AsType[*hosts.PortInUseError](err); {
	case !isInUse && !strings.Contains(err.Error(), "address already in use"):
		return err
	case isInUse && port.Name == "etcd":
		return fmt.Errorf("%w (see --etcd-listen)", err)
	}
	return fmt.Errorf("%w (--base-port moves the ports of all nodes)", err)
}

// initialize creates the cluster on the first node. After a crash between Init and the writing of the record, the
// cluster already exists, and only the file is written.
func (c *cluster) initialize(ctx context.Context, first *node.Node) error {
	if !first.Initialized() {
		if err := initWithShape(ctx, first, c.record.Shape, c.options.startsWithAutoGroups()); err != nil {
			return fmt.Errorf("init: %w", err)
		}
	}
	return c.record.write(c.dir)
}

func initWithShape(ctx context.Context, first *node.Node, s Shape, autoGroups bool) error {
	conn, err := grpc.NewClient(first.Addresses().GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
	if err != nil {
		return err
	}
	defer conn.Close()
	request := &flotillav1.InitRequest{Shards: uint32(s.Shards), Replicas: uint32(replicasFor(s.Nodes)), Groups: uint32(s.Groups), AutoGroups: autoGroups}
	if s.Hash == shardmap.Slots {
		request.Shards, request.SlotShards = 0, request.Shards
	}
	_, err = flotillav1.NewClusterClient(conn).Init(ctx, request, grpc.WaitForReady(true))
	return err
}

// replicasFor returns the number of replicas per group. Two nodes get one replica, because a group with two would
// stop if either node failed.
func replicasFor(nodes int) int {
	if nodes < 3 {
		return 1
	}
	return 3
}

// waitAllReady waits until every node is ready, and until the config group of a new cluster has all its replicas. It stops
// nodes that were removed from the cluster.
func (c *cluster) waitAllReady(ctx context.Context, isNew bool) error {
	ctx, cancel := c.record.withReadyTimeout(ctx)
	defer cancel()
	for _, m := range c.running() {
		err := m.waitReady(ctx)
		if errors.Is(err, shardctrler.ErrNodeRemoved) {
			c.retire(m)
		} else if err != nil {
			return err
		}
	}
	running := c.running()
	if len(running) == 0 {
		return errors.New("all nodes in --data-dir were removed from the cluster: use another --data-dir")
	}
	if !isNew {
		return nil
	}
	return running[0].node.WaitConfigReplicas(ctx, replicasFor(len(running)))
}

// finishUpgrade raises the feature level of data that an earlier release created. All nodes run this build, so there
// is no release to roll back to. If it fails, the cluster keeps working at the old level.
func finishUpgrade(ctx context.Context, out io.Writer, cluster *admin.Client) {
	before, err := cluster.UpgradeStatus(ctx)
	if err == nil && before.Level >= before.Next {
		return
	}
	if err == nil {
		_, err = cluster.FinishUpgrade(ctx, admin.FinishOptions{Timeout: upgradeTimeout})
	}
	switch {
	case ctx.Err() != nil:
	case err != nil:
		fmt.Fprintf(out, "flotilla: warning: the upgrade of the data is not finished: %s\n", admin.OneLine(err))
	default:
		fmt.Fprintf(out, "flotilla: upgraded the data to feature level %d: releases before %s can no longer open it\n", before.Next, levels.Release(before.Next))
	}
}

// applySettings changes the cluster's settings that the flags ask for.
func (o Options) applySettings(ctx context.Context, cluster *admin.Client) error {
	set := func(flag, name, value string) error {
		_, err := admin.CallSettings(ctx, cluster, flotillav1.SettingsClient.SetSetting, &flotillav1.SetSettingRequest{Name: name, Value: value})
		if err != nil {
			return fmt.Errorf("%s: %w", flag, err)
		}
		return nil
	}
	if o.AutoGroups {
		if err := set("--auto-groups", "groups", "auto"); err != nil {
			return err
		}
	}
	if o.ReplaceAfter == 0 {
		return nil
	}
	return set("--replace-after", "replace-after", o.ReplaceAfter.String())
}
