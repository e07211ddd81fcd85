package virtual

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// replaceAllNodes drains each node to a new one, so that all replicas begin with a snapshot.
func (m differingMove) replaceAllNodes() {
	t := m.t
	m.SetSetting("copy-rate", "100MiB")
	for old := range 3 {
		m.addNode()
		m.change(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: m.ID(old)}})
		wait.For(t, "the drain", func() bool {
			return !slices.ContainsFunc(m.Status().Groups, func(g *flotillav1.GroupStatus) bool { return m.replicaOf(old, g.Id).Replica != 0 })
		})
	}
}

func TestADrainKeepsAQuarantine(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		m := withDifferingMove(t, nodes, true /* toHigher */)
		m.replaceAllNodes()
		m.put(m.neighbour, "new")
		for name, call := range goCalls(t.Context(), m.Client(), wrongKey, m.neighbour) {
			if err := call(); !isQuarantineError(err) {
				t.Errorf("%s: got %v, want a refusal", name, err)
			}
		}
		m.WaitForConcern(concern.ShardQuarantined, report.Problem)
		m.serve(0)
		m.wantValue(wrongKey, "tampered")
		m.WaitForConcern(concern.MoveHeld, report.Warning)
	})
}

// TestKeysEndInAQuarantine has so many owners that the records of some are in the shard too.
func TestKeysEndInAQuarantine(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		const ttl, owners = time.Minute, 64
		m := beforeDifferingMove(t, nodes, true /* toHigher */)
		ctx, kv, owning := t.Context(), m.Client(), m.Client()
		expiring := []string{wrongKey + "expires", m.neighbour}
		var watches []*client.Watcher
		for _, key := range expiring {
			mustSucceed(t, errorOnly(kv.Put(ctx, key, nil, client.TTL(ttl))))
		}
		inShard, inOtherGroup := wrongKey+"owned", "{"+m.stranger+"}owned"
		for i := range owners {
			owner, err := owning.NewOwner(ctx, client.OwnerTTL(ttl))
			mustSucceed(t, err)
			mustSucceed(t, owner.Put(ctx, fmt.Sprint(inShard, i), nil))
			mustSucceed(t, owner.Put(ctx, fmt.Sprint(inOtherGroup, i), nil))
		}
		owning.Close()
		m.moveAndTamper()
		for _, key := range expiring {
			w, err := kv.Watch(ctx, key)
			mustSucceed(t, err)
			defer w.Close()
			watches = append(watches, w)
		}

		time.Sleep(ttl)
		soon, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		for _, w := range watches {
			if e, err := w.Next(soon); e.Kind != client.EventExpired {
				t.Errorf("a watch got %v and %v, want an expiry", e, err)
			}
		}
		waitGone := func(prefix string, keysLeftMax uint64) {
			t.Helper()
			wait.NoError(t, func() error {
				if n, err := kv.Count(ctx, client.Prefix(prefix)); n > keysLeftMax || err != nil {
					return fmt.Errorf("%d keys begin with %s: %v", n, prefix, err)
				}
				return nil
			})
		}
		// The list of an owner's keys is in a random shard. So an eighth of the owners must wait, but no others.
		waitGone(inOtherGroup, 3*owners/8)
		m.serve(0)
		for _, prefix := range []string{inOtherGroup, inShard, expiring[0]} {
			waitGone(prefix, 0)
		}
	})
}

// TestAStandbyFollowsAQuarantine switches over while the shard is in quarantine. The archive has the pages of the move
// from the log, so the standby gets the right value.
func TestAStandbyFollowsAQuarantine(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		m := beforeDifferingMove(t, nodes, true /* toHigher */)
		r := &regions{t: t, primary: nodes, standby: nodetest.NewSeparateCluster(t), dir: t.TempDir()}
		r.standby.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 1})
		want := dumpAll(t, nodes)
		r.startArchive(nodes)
		follower := r.startFollower()
		m.moveAndTamper()
		m.put(m.neighbour, "new")
		r.waitCaughtUp()

		// A new follow process rebuilds the groups from the archive, with the shard in quarantine.
		follower.stop()
		m.put(m.stranger, "new")
		r.freeze()
		mustSucceed(t, r.takeOver(false /* acceptLoss */).wait())
		successor := tamperedCluster{r.standby, t}
		for _, key := range []string{m.neighbour, m.stranger} {
			successor.wantValue(key, "new")
			mustRunCommand(t, r.standby.Client(), "DEL", key)
		}
		if got := dumpAll(t, r.standby); !maps.Equal(got, want) {
			t.Errorf("the standby has\n%.60v\nand the primary had\n%.60v", got, want)
		}
	})
}

// TestAnArchiveWaitsForTheEndOfAQuarantine continues an archive whose next entries are in no log, so it needs new copies.
func TestAnArchiveWaitsForTheEndOfAQuarantine(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		m := beforeDifferingMove(t, nodes, true /* toHigher */)
		r := &regions{t: t, primary: nodes, standby: nodetest.NewSeparateCluster(t), dir: t.TempDir()}
		r.standby.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 1})
		archive, _ := r.startFollowing()
		archive.stop()
		m.moveAndTamper()
		m.put(m.neighbour, "new")
		m.replaceAllNodes()
		r.startArchive(nodes)
		time.Sleep(time.Minute)
		if lag := r.lag(); lag < time.Minute {
			t.Errorf("the standby lags by %v, so the archive has copied the shard", lag)
		}
		m.serve(0)
		m.put(wrongKey, "corrected")
		r.waitCaughtUp()
		r.switchOver()
	})
}
