package node

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/nodeinfo"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node/internal/recovery"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestRecoverConfigIsIdempotent checks that repeating RecoverConfig before the node starts
// returns the same recovery. The operator may have missed the first result, or given it to
// only some nodes.
func TestRecoverConfigIsIdempotent(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		for _, n := range nodes {
			n.kill()
		}
		firstDir, secondDir := nodes[0].dir(), nodes[1].dir()
		first, err := RecoverConfig(firstDir)
		if err != nil {
			t.Fatal(err)
		}
		repeated, err := RecoverConfig(firstDir)
		if err != nil || repeated != first {
			t.Errorf("the first recovery returned %q, and its repetition %q: %v", first, repeated, err)
		}
		if err := FollowConfig(secondDir, repeated); err != nil {
			t.Error(err)
		}
		n := cl.start(0)
		cl.Start(1)
		wait.For(t, "a map with the config group", func() bool { _, exists := n.ctrl.Maps().Current().Group(raft.ConfigGroup); return exists })
		n.stop()
		if r, err := InspectConfig(firstDir); err != nil {
			t.Error(err)
		} else if r.Follow != first {
			t.Errorf("the node says that others follow %q, not %q", r.Follow, first)
		}
		// After the node has run, another call starts a new recovery.
		if next, err := RecoverConfig(firstDir); err != nil || next == first {
			t.Errorf("a recovery after the node has run returns %q, want a new value: %v", next, err)
		}
	})
}

// TestARecoveryIsOver checks that a recovery ends once the node has a new replica of the
// config group, even if that replica is still empty.
func TestARecoveryIsOver(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		nodes[2].stop()
		log, err := recovery.OpenStoppedLog(disk.Private(vfs.Default), nodes[2].dir())
		if err != nil {
			t.Fatal(err)
		}
		identity, _ := log.Identity()
		identity.Recovery = &nodeinfo.Recovery{Epoch: 1 << 20, Floor: 1 << 20}
		key, exists := recovery.ConfigReplica(log)
		if !exists {
			t.Fatal("the node has no replica of the config group")
		}
		for _, err := range []error{log.Remove(key), log.Create(raft.ReplicaKey{Group: raft.ConfigGroup, Replica: 1<<20 + 1}, raft.Membership{}), log.SetIdentity(identity), log.Close()} {
			if err != nil {
				t.Fatal(err)
			}
		}
		cl.Start(2)
	})
}

// TestAMistakenRecoveryIsCorrected recovers a second node by mistake, and lets a third node
// follow it. Both can still join the right recovery. Once they have run in it, they cannot
// switch again.
func TestAMistakenRecoveryIsCorrected(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		succeed(nodes[0].client().Put(longContext(t), "key", []byte("value")))(t)
		for _, n := range nodes {
			n.kill()
		}
		rightFollow, wrongFollow := succeed(RecoverConfig(nodes[0].dir()))(t), succeed(RecoverConfig(nodes[1].dir()))(t)
		if FollowConfig(nodes[2].dir(), rightFollow[:len(rightFollow)-1]) == nil {
			t.Fatal("a truncated value was accepted")
		}
		if err := FollowConfig(nodes[2].dir(), wrongFollow); err != nil {
			t.Fatal(err)
		}
		for _, n := range nodes {
			if err := FollowConfigInstead(n.dir(), rightFollow); err != nil {
				t.Fatal(err)
			}
			cl.Start(n.index)
		}
		cl.Settle()
		succeed(cl.Client().Get(longContext(t), "key"))(t)
		for _, n := range nodes {
			n.kill()
			if FollowConfigInstead(n.dir(), wrongFollow) == nil {
				t.Errorf("node %d has left a cluster in which it has run", n.index)
			}
		}
	})
}
