//go:build long

package main

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/ops/verify"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestLongAdviceForARecordThatNoReplicaCanRead(t *testing.T) {
	followAdvice(t, 3 /* nodes */, "none of its replicas", "Shard 0 is affected", func(c testCluster) { c.flipBit(0, 1, 2) })
}

func TestLongAdviceForHaltedReplicas(t *testing.T) {
	followAdvice(t, 3 /* nodes */, "have stopped", "Shards 0-3 are affected", func(c testCluster) {
		c.flipBit(0, 1, 2)
		ctx, cancel := context.WithTimeout(c.t.Context(), 3*time.Second)
		defer cancel()
		if _, err := c.Client().Append(ctx, victimKey, []byte("more")); err == nil {
			c.t.Error("an append to a lost value succeeds")
		}
	})
}

// haltAt makes the replica on a node stop applying its log: it makes the key unreadable there, and appends "+" to it.
func (c testCluster) haltAt(node int, key string) {
	bitrot.Flip(c.t, c.Nodes[node].DataDir, rowValue(key))
	_, err := c.Client().Append(c.t.Context(), key, []byte("+"))
	c.noError(err)
}

// expectRow checks that a key has its rowValue, followed by the suffix.
func (c testCluster) expectRow(key, suffix string) {
	c.t.Helper()
	if item, err := c.Client().Get(c.t.Context(), key); string(item.Value) != string(rowValue(key))+suffix {
		c.t.Errorf("%s does not have its expected value (error: %v)", key, err)
	}
}

// decideDispute follows the advice for replicas that differ without a majority. The last node has the correct data.
func (c testCluster) decideDispute(shards string) {
	r := c.verifyJSON("", exitFailed)
	if len(r.Lost) != 1 || !strings.Contains(r.Lost[0].Reason, "no majority") || r.TookMs > time.Minute.Milliseconds() {
		c.t.Fatalf("got %+v, want one loss without a majority, within a minute", r)
	}
	command := r.Lost[0].Commands[0]
	c.expect("status --check", exitFailed, shards)
	c.expect("status", exitOK, command)
	flags := strings.NewReplacer("flotilla verify ", "", "NODE", c.Nodes[2].Name).Replace(command)
	if r := c.verifyJSON(flags, exitFailed); !r.IsIntact {
		c.t.Fatalf("got %+v, want everything repaired", r)
	}
	c.mustRun("verify")
	c.expectRow(victimKey, "")
}

func TestLongAdviceForADisputedRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(3)
		c.corruptValue(0)
		c.corruptValue(1)
		c.decideDispute("Shard 0 is affected")
	})
}

func TestLongAdviceForADisputeBesideAHaltedReplica(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(3)
		c.corruptValue(0)
		c.restartAround(1, func() {})
		c.haltAt(1, "{row}2")
		c.await("events", "run flotilla verify --group 2", true /* wantPresent */)
		c.expect("verify --group 2 --trust "+c.Nodes[1].Name, exitFailed, "trust another node")
		c.decideDispute("Shard 0 is affected")
		c.expectRow("{row}2", "+")
	})
}

func TestLongAdviceForTheConfigGroup(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(3)
		c.mustRun("settings set balancing off")
		c.Settle()
		c.corruptRecords(0, raft.ConfigGroup, []byte("an operator changes"))
		c.corruptRecords(1, raft.ConfigGroup, []byte("an operator changes"))
		c.decideDispute("No shard is affected")
	})
}

func TestLongAdviceForReplicasThatHaltAtDifferentWrites(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(3)
		c.mustRun("settings set verify-every off")
		c.restartAround(0, func() {})
		c.restartAround(1, func() {})
		// Nodes are named by their indexes here. When node 2 finds its damage, node 1 is down and node 0 has halted.
		// After its restart, node 1 halts too, before it reaches a checkpoint.
		c.flipBit(2)
		c.Stop(1)
		bitrot.Flip(t, c.Nodes[1].DataDir, rowValue("{row}7"))
		_, err := c.Client().Append(t.Context(), "{row}7", []byte("+"))
		c.noError(err)
		c.haltAt(0, "{row}2")
		c.Start(1)
		c.await("status", "have stopped at earlier writes", true /* wantPresent */)
		r := c.verifyJSON("", exitFailed)
		command := fmt.Sprint("group recover 2 --from ", c.ID(2))
		if len(r.Lost) != 1 || !strings.Contains(r.Lost[0].Advice, command) {
			t.Fatalf("got %+v, want one loss that advises a recovery", r)
		}
		c.expect("group recover 2", exitFailed, "leads group 2")
		c.mustRun(command + " --accept-loss")
		c.await("status", "cannot be repaired", false /* wantPresent */)
		c.Settle()
		c.mustRun("verify")
		c.expectRow("{row}2", "+")
		c.expectRow("{row}7", "+")
		c.expectRow("{row}4", "")
		c.expectRow("{row}6", "")
	})
}

func TestLongVerifyWhileLeadersAndServersRestart(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		kv := c.Client()
		for i := range 80 {
			_, err := kv.Put(t.Context(), fmt.Sprint(i), bytes.Repeat([]byte("v"), 512<<10))
			c.noError(err)
		}
		c.SetDelay(20 * time.Millisecond)
		for offset := range 2 {
			c.Settle()
			leader, hasRestarted := c.Leader(2), false
			restartLeader := func(p verify.Progress) {
				if p.Phase == verify.Comparing && p.Bytes > 0 && !hasRestarted {
					hasRestarted = true
					c.Kill(leader)
					c.Start(leader)
				}
			}
			r, err := verify.Run(t.Context(), verify.Options{Group: 2, Progress: restartLeader}, c.Conn((leader+offset)%3), c.Conn((leader+2)%3))
			if err != nil || !r.OK || !hasRestarted || r.ComparedBytes < 40<<20 {
				t.Errorf("got %+v, %v; want a complete comparison despite the restart", r, err)
			}
		}
	})
}

func TestLongChecksAreOverdueWhileANodeIsDown(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createWithRows(3)
		c.mustRun("settings set verify-every 1m")
		time.Sleep(5 * time.Minute)
		if v := c.Status().Verification; v.Overdue || v.Found > 0 || time.Since(time.UnixMilli(v.VerifiedMs)) > 2*time.Minute {
			t.Errorf("while all nodes are up: got %v, want a recent verification without findings", v)
		}
		victim, killedAt := c.Leader(1), time.Now()
		c.Kill(victim)
		time.Sleep(5 * time.Minute)
		c.expect("status", exitOK, fmt.Sprintf("overdue, most of all for the files of node %d", c.ID(victim)))
		if v := c.Status().Verification; v.VerifiedMs == 0 || v.VerifiedMs > killedAt.UnixMilli() || c.Metric(c.Leader(1), "flotilla_verification_overdue") != 1 {
			t.Errorf("while a node is down: got %v, want an overdue verification from before the failure", v)
		}
		c.awaitConcern(concern.VerificationOverdue, report.Warning)
		c.Start(victim)
		time.Sleep(2 * time.Minute)
		if v := c.Status().Verification; v.Overdue {
			t.Errorf("after the node is back: got %v, want it not to be overdue", v)
		}
	})
}
