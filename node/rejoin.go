package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
)

// DeleteData deletes a node's data, so that the next start in this data dir makes a new node. The
// node must not run, and the cluster must have removed it. If the process ends too early, the next
// Start completes the deletion. Files that the node has not made stay.
func DeleteData(dataDir string) error {
	if err := datadir.OfNode().Check(vfs.Default, dataDir); err != nil {
		return err
	}
	return whileUnused(dataDir, func() error {
		if err := markForDeletion(dataDir); err != nil {
			return err
		}
		return deleteIfMarked(dataDir)
	})
}

// finishDeletion completes an interrupted DeleteData. It ignores a failure to check for the
// mark, because opening the stores will then fail with a better error.
func finishDeletion(dataDir string) error {
	if !datadir.IsBeingDeleted(vfs.Default, dataDir) {
		return nil
	}
	if err := whileUnused(dataDir, func() error { return deleteIfMarked(dataDir) }); err != nil {
		return fmt.Errorf("deleting the data of a node that was removed: %w", err)
	}
	return nil
}

// markForDeletion creates the mark, unless it exists. It does not overwrite another file of that name.
func markForDeletion(dataDir string) error {
	if datadir.IsBeingDeleted(vfs.Default, dataDir) {
		return nil
	}
	mark, err := os.OpenFile(filepath.Join(dataDir, datadir.DeletingMark), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return mark.Close()
}

// whileUnused calls the function work while no node can use the data dir. A node locks its log first, and
// releases it last.
func whileUnused(dataDir string, work func() error) error {
	claim, err := disk.ClaimDir(disk.Private(vfs.Default), filepath.Join(dataDir, datadir.LogDir), disk.LogStore)
	if err != nil {
		return err
	}
	return errors.Join(work(), claim.Close())
}

// deleteIfMarked deletes the stores and then the mark. If there is no mark, another process
// has finished the deletion, and the stores belong to a new node.
func deleteIfMarked(dataDir string) error {
	if !datadir.IsBeingDeleted(vfs.Default, dataDir) {
		return nil
	}
	// The mark must survive a power failure before anything is deleted, even if this process
	// has not written it.
	if err := disk.SyncDir(vfs.Default, dataDir); err != nil {
		return err
	}
	if err := datadir.DeleteNode(disk.Private(vfs.Default), dataDir); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(dataDir, datadir.DeletingMark)); err != nil {
		return err
	}
	return disk.SyncDir(vfs.Default, dataDir) // If the mark reappeared after a crash, the new node's data would be deleted.
}

// removedTimeout limits the duration of IsRemoved.
const removedTimeout = 5 * time.Second

// IsRemoved asks the config group whether an operator has removed this node from the cluster. Only
// then is its data of no use. shardctrler.ErrNodeRemoved from Failed does not prove it: the cluster
// may also have forgotten the node in a recovery.
func (n *Node) IsRemoved(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, removedTimeout)
	defer cancel()
	removed, err := n.ctrl.IsRemoved(ctx)
	if err != nil {
		n.logger.Warn("could not ask whether the cluster has removed this node", "error", err)
	}
	return removed
}

// gossipTimeout is how long CheckDataIsSpare waits for gossip, which knows no other node right after a start.
const gossipTimeout = 15 * time.Second

// CheckDataIsSpare checks that the cluster no longer needs the data of this node, which was removed. The cluster may
// have lost its own copies since the removal. So if the node still has replicas, the check fails unless a majority of
// each group is alive. It covers all groups, because shards may have moved.
func (n *Node) CheckDataIsSpare(ctx context.Context) error {
	if len(n.stores.log.Replicas()) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	m, err := n.ctrl.GetMap(ctx, &flotillav1.GetMapRequest{Linearizable: true, AnyHash: true})
	if err != nil {
		return fmt.Errorf("the config group does not answer: %w", err)
	}
	for {
		if err := n.checkMajorities(m.GetClusterId(), m.GetGroups()); err == nil || tick.Sleep(ctx, followRetry) != nil {
			return err
		}
	}
}

// checkMajorities returns an error unless most voters of each group are on other nodes that are alive. It relies on
// gossip, because a removed node may have lost the right to ask for the status.
func (n *Node) checkMajorities(clusterID string, groups []*flotillav1.Group) error {
	alive := make(map[raft.NodeID]bool)
	for _, member := range n.gossip.Members() {
		if member.ClusterID == clusterID {
			alive[member.Node] = true
		}
	}
	for _, g := range groups {
		voters, aliveVoters := 0, 0
		for _, member := range g.GetMembers() {
			if member.GetLearner() {
				continue
			}
			voters++
			if alive[raft.NodeID(member.GetNodeId())] {
				aliveVoters++
			}
		}
		if aliveVoters <= voters/2 {
			return fmt.Errorf("only %d of the %d replicas of group %d are up", aliveVoters, voters, g.GetId())
		}
	}
	return nil
}
