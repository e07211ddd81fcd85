package nodetest

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// Kill takes no time, so a node can neither hand over its leaderships nor flush its store. After a restart, it recovers
// its writes from its log.
func TestAKillIsInstantAndKeepsAcknowledgedWrites(t *testing.T) {
	t.Parallel()
	Virtual(t, func(t *testing.T, c *Cluster) {
		c.Bootstrap(3, cluster.Shape{})
		kv := c.Client()
		if _, err := kv.Put(t.Context(), "key", []byte("value")); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		for i := range c.Nodes {
			c.Kill(i)
		}
		if took := time.Since(start); took != 0 || len(c.RunningNodes()) > 0 {
			t.Errorf("the kills took %v, and nodes %v run; want no time and no running node", took, c.RunningNodes())
		}
		for i := range c.Nodes {
			c.Start(i)
		}
		c.Settle()
		if item, err := kv.Get(t.Context(), "key"); string(item.Value) != "value" {
			t.Errorf("after the restart, Get returned %q, %v; want the written value", item.Value, err)
		}
	})
}

// After Settle, neither the map nor any leader changes.
func TestSettledMeansAtRest(t *testing.T) {
	t.Parallel()
	Virtual(t, func(t *testing.T, c *Cluster) {
		state := func() (revision uint64, terms int64) {
			for _, g := range c.Status().Groups {
				terms += g.Term
			}
			return c.Map().Revision, terms
		}
		for _, step := range []struct {
			name string
			do   func()
		}{
			{"init", func() { c.Bootstrap(3, cluster.Shape{}) }},
			{"a kill", func() { c.Kill(c.BusiestNode()) }},
			{"a restart", func() {
				for i := range c.Nodes {
					if !c.IsRunning(i) {
						c.Start(i)
					}
				}
			}},
			{"a cut", func() { c.Isolate(0); time.Sleep(10 * time.Second); c.Heal() }},
			{"a new node", func() { c.Start(c.AddNode()) }},
		} {
			began := time.Now()
			step.do()
			c.Settle()
			t.Logf("%s: settled after %v", step.name, time.Since(began))
			revision, terms := state()
			time.Sleep(40 * time.Second)
			if newRevision, newTerms := state(); newRevision != revision || newTerms != terms {
				t.Errorf("after %s the map went from revision %d to %d, and there were %d elections", step.name, revision, newRevision, newTerms-terms)
			}
		}
	})
}
