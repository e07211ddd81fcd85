package virtual

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const configGroupID = uint64(raft.ConfigGroup)

// newClusterWithUser returns a cluster that has a user and a setting whose names or values contain the word "right".
// Tests replace that word with "wrong" to corrupt a replica.
func newClusterWithUser(t *testing.T, nodes *nodetest.Cluster, nodeCount int) tamperedCluster {
	c := newTamperedCluster(t, nodes, nodeCount)
	c.put("key", "value")
	c.SetSetting("master-name", "rightmaster")
	c.redisReply(0, "ACL SETUSER rightuser on")
	c.Settle()
	return c
}

// redisReply sends a command to a node, and returns the reply and the error as text.
func (c tamperedCluster) redisReply(node int, command string) string {
	conn := connTo(c.Cluster, node)
	defer conn.close()
	response, err := conn.do(command)
	return fmt.Sprintf("%s %v", response, err)
}

// waitConfig waits until the user and the setting contain word at all given nodes.
func (c tamperedCluster) waitConfig(word string, nodes ...int) {
	c.t.Helper()
	for _, node := range nodes {
		wait.NoError(c.t, func() error {
			m, _ := c.ClusterClient(node).GetMap(c.t.Context(), &flotillav1.GetMapRequest{AnyHash: true})
			got := c.redisReply(node, "ACL USERS") + m.GetMasterName()
			if !strings.Contains(got, word+"user") || !strings.Contains(got, word+"master") {
				return fmt.Errorf("node %d has the users and master name %s, want %q in both", node, got, word)
			}
			return nil
		})
	}
}

// stopAndFlip stops a node, and flips a bit in every occurrence of text in its tables.
func (c tamperedCluster) stopAndFlip(node int, text string) {
	c.t.Helper()
	if c.IsRunning(node) {
		c.Stop(node)
	}
	bitrot.Flip(c.t, c.Nodes[node].DataDir, []byte(text))
}

func TestAnUnreadableConfigReplicaIsRepaired(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newClusterWithUser(t, nodes, 3 /* nodes */)
		c.stopAndFlip(0, "rightuser")
		c.SetSetting("master-name", "newmaster")
		c.redisReply(1, "ACL SETUSER newuser on")
		c.Start(0)
		c.waitConfig("new", 0)
		wait.For(t, "the repair", func() bool {
			return c.Metric(0, "flotilla_damage_found_total") > 0 && c.Metric(0, "flotilla_replicas_damaged") == 0
		})
		c.Stop(0)
		c.startAsLeader(0, configGroupID)
		c.MoveShardOf("key")
	})
}

// TestADifferentConfigReplicaLeavesNoWrongUsers checks that a repair corrects the users on all nodes. One of the four
// nodes has no replica of the config group, and may get its map from the corrupted replica.
func TestADifferentConfigReplicaLeavesNoWrongUsers(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newClusterWithUser(t, nodes, 4 /* nodes */)
		nonMember := slices.IndexFunc(c.RunningNodes(), func(i int) bool { return c.replicaOf(i, configGroupID).Replica == 0 })
		corruptedNode := (nonMember + 1) % 4
		c.stopAndEdit(corruptedNode, configGroupID, bitrot.Replacing("right", "wrong"))
		c.startAsLeader(corruptedNode, configGroupID)
		c.Settle()
		c.Stop(nonMember)
		c.Start(nonMember)
		c.Settle()
		c.redisReply(corruptedNode, "ACL SETUSER other on")
		c.waitConfig("wrong", corruptedNode)
		c.SetSetting("verify-every", "5s")
		c.waitConfig("right", c.RunningNodes()...)
		wait.For(t, "the repair", func() bool { return c.Metric(corruptedNode, "flotilla_replicas_damaged") == 0 })
		// This edit changes nothing, but it fails unless the replica contains the right name again.
		c.stopAndEdit(corruptedNode, configGroupID, bitrot.Replacing("rightuser", "rightuser"))
	})
}

// trimLog removes the entries through an index from a replica's log. The node must be stopped.
func (c tamperedCluster) trimLog(node int, key raft.ReplicaKey, through raft.Index) {
	log, err := logstore.Open(logstore.Options{
		Dir: filepath.Join(c.Nodes[node].DataDir, "log"), Logger: slog.New(slog.DiscardHandler), OnFatal: func(error) {},
	})
	if err == nil {
		log.Compact(key, through)
		err = log.Close()
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// TestTheConfigGroupRecoversFromADamagedReplica recovers the config group offline from a damaged replica. The cases
// "unreadable" and "replayable" have the same damage, but only "replayable" keeps the whole log. The quick run has only
// the case "unreadable".
func TestTheConfigGroupRecoversFromADamagedReplica(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(c tamperedCluster){
		"different":  func(c tamperedCluster) { c.stopAndEdit(0, configGroupID, (*statestore.Replica).MarkDifferent) },
		"unreadable": func(c tamperedCluster) { c.stopAndFlip(0, "rightuser") },
		"replayable": func(c tamperedCluster) { c.stopAndFlip(0, "rightuser") },
	} {
		if !size.Choose(t, name == "unreadable", true) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
				c := newClusterWithUser(t, nodes, 3 /* nodes */)
				c.MoveShardOf("key")
				c.Settle()
				key := c.replicaOf(0, configGroupID)
				damage(c)
				if name != "replayable" {
					c.trimLog(0, key, 1)
				}
				if _, err := node.RecoverConfig(c.Nodes[0].DataDir); err == nil || !strings.Contains(err.Error(), "--use-damaged") {
					t.Fatalf("the recovery from a damaged replica returned %v, want the advice --use-damaged", err)
				}
				recovery, err := node.RecoverDamagedConfig(c.Nodes[0].DataDir)
				if err != nil {
					t.Fatal(err)
				}
				for i := 1; i < 3; i++ {
					c.Kill(i)
					if err := node.FollowConfig(c.Nodes[i].DataDir, recovery); err != nil {
						t.Fatal(err)
					}
				}
				for i := range 3 {
					c.Start(i)
				}
				c.Settle()
				c.waitConfig("right", c.RunningNodes()...)
				c.MoveShardOf("key")
				c.wantValue("key", "value")
				events, _ := c.ClusterClient(0).ListEvents(t.Context(), new(flotillav1.ListEventsRequest))
				if rebuilt := strings.Contains(events.String(), "rebuild-config"); rebuilt != (name == "unreadable") {
					t.Errorf("the events are %v, want rebuild-config only for an unreadable replica", events)
				}
			})
		})
	}
}
