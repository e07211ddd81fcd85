//go:build long

package main

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/verify"
	"github.com/flotilla-kv/flotilla/raft"
)

func TestLongAdviceForARecordThatNoReplicaCanRead(t *testing.T) {
	followAdvice(t, 3, "none of its replicas", "Shard 0 is affected", func(c operated) { c.flipBit(0, 1, 2) })
}

func TestLongAdviceForHaltedReplicas(t *testing.T) {
	followAdvice(t, 3, "have stopped", "Shards 0-3 are affected", func(c operated) {
		c.flipBit(0, 1, 2)
		ctx, cancel := context.WithTimeout(c.t.Context(), 3*time.Second)
		defer cancel()
		if _, err := c.Client().Append(ctx, victimKey, []byte("more")); err == nil {
			c.t.Error("an append to a lost value succeeds")
		}
	})
}

func TestLongAdviceForADisputedRecord(t *testing.T) {
	followAdvice(t, 3, "no majority", "Shard 0 is affected", func(c operated) {
		c.falsify(0)
		c.falsify(1)
	})
}

func TestLongAdviceForTheConfigGroup(t *testing.T) {
	followAdvice(t, 3, "no majority", "No shard is affected", func(c operated) {
		c.must("settings set balancing off")
		c.Settle()
		c.falsifyIn(0, raft.ConfigGroup, []byte("an operator changes"))
		c.falsifyIn(1, raft.ConfigGroup, []byte("an operator changes"))
	})
}

func TestLongVerifyWhileLeadersAndServersRestart(t *testing.T) {
	operate(t, func(t *testing.T, c operated) {
		c.Found(3, smallShape)
		kv := c.Client()
		for i := range 80 {
			_, err := kv.Put(t.Context(), fmt.Sprint(i), bytes.Repeat([]byte("v"), 512<<10))
			c.succeed(err)
		}
		c.Delay(20 * time.Millisecond)
		for afterLeader := range 2 {
			c.Settle()
			leader, struck := c.Leader(2), false
			strike := func(p verify.Progress) {
				if p.Phase == verify.Comparing && p.Bytes > 0 && !struck {
					struck = true
					c.Kill(leader)
					c.Start(leader)
				}
			}
			r, err := verify.Run(t.Context(), verify.Options{Group: 2, Progress: strike}, c.Conn((leader+afterLeader)%3), c.Conn((leader+2)%3))
			if err != nil || !r.OK || !struck || r.ComparedBytes < 40<<20 {
				t.Errorf("%+v, %v", r, err)
			}
		}
	})
}

func TestLongChecksAreOverdueWhileANodeIsDown(t *testing.T) {
	operate(t, func(t *testing.T, c operated) {
		c.foundWithRows(3)
		c.must("settings set verify-every 1m")
		time.Sleep(5 * time.Minute)
		if v := c.Status().Verification; v.Overdue || v.Found > 0 || time.Since(time.UnixMilli(v.VerifiedMs)) > 2*time.Minute {
			t.Errorf("while all is well: %v", v)
		}
		victim, killed := c.Leader(1), time.Now()
		c.Kill(victim)
		time.Sleep(5 * time.Minute)
		c.expect("status", exitOK, fmt.Sprintf("overdue, most of all for the files of node %d", c.ID(victim)))
		if v := c.Status().Verification; v.VerifiedMs == 0 || v.VerifiedMs > killed.UnixMilli() || c.Metric(c.Leader(1), "flotilla_verification_overdue") != 1 {
			t.Errorf("while a node is down: %v", v)
		}
		c.Start(victim)
		time.Sleep(2 * time.Minute)
		if v := c.Status().Verification; v.Overdue {
			t.Errorf("after the node is back: %v", v)
		}
	})
}
