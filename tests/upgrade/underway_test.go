//go:build process && long

package upgrade

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// TestWorkUnderWay kills a cluster of each release that has a move before its hand-off, a move after it, and a
// transaction that is acknowledged but still an intent at its participant. The current build must complete all three.
//
// Each group has one replica, on a node of its own. So freezing that node holds whatever the group takes part in.
func TestWorkUnderWay(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r releases.Release) {
		const shards = 32
		old := releasedBuild(t, r)
		c := newCluster(t, []build{old, old, old, old}, cluster.Shape{Shards: shards, Groups: 4, Replicas: 1})
		data := newTestData(c, shards)
		data.write()
		groups := c.groupsOnTheirOwnNodes()
		early, late, participant, target := groups[0], groups[1], groups[2], groups[3]
		earlyShards, lateShards := data.enlargeShards(early), data.enlargeShards(late)
		keyOfParticipant, keyOfHome := data.keyIn(data.shardsOf(participant)[0], "paid"), data.keyIn(data.shardsOf(target)[0], "shipped")

		moveIDs := []uint64{
			c.holdMove(earlyShards, early, target, func(m *flotillav1.MoveReport) bool {
				return m.Phase == "importing" && m.BytesDone > 0 && m.BytesDone < largeShardBytes/2
			}),
			c.holdMove(lateShards, late, target, func(m *flotillav1.MoveReport) bool { return m.Phase == "verifying" }),
		}
		if r.Level >= protocol.Level2 {
			data.holdIntent(participant, keyOfParticipant, target, keyOfHome)
		}
		c.restartAll(syscall.SIGKILL, currentBuild(t))

		data.check()
		for _, key := range []string{keyOfParticipant, keyOfHome} {
			if got := data.get(key); r.Level >= protocol.Level2 && string(got.Value) != "yes" {
				t.Errorf("the acknowledged transaction has left %v in %s, want the value yes", got, key)
			}
		}
		for _, id := range moveIDs {
			if move := c.WaitMove(id); !move.Verified {
				t.Errorf("move %d has ended as %s", id, move.Phase)
			}
		}
		c.waitHealthy()
		c.finishAndVerify()
		data.check()
	})
}

// soleReplica is a group, and the index of the node with its only replica.
type soleReplica struct {
	group uint64
	node  int
}

// groupsOnTheirOwnNodes returns the data groups, in the order of their IDs.
func (c *mixedCluster) groupsOnTheirOwnNodes() (groups []soleReplica) {
	c.t.Helper()
	for id := range uint64(len(c.Nodes)) {
		g := soleReplica{2 + id, c.Leader(2 + id)}
		if slices.ContainsFunc(groups, func(other soleReplica) bool { return other.node == g.node }) {
			c.t.Fatalf("group %d shares its node with one of %v", g.group, groups)
		}
		groups = append(groups, g)
	}
	return groups
}

func (d *testData) shardsOf(g soleReplica) (shards []uint64) {
	for shard, owner := range d.c.Map().Shards {
		if owner.Group == g.group {
			shards = append(shards, uint64(shard))
		}
	}
	return shards
}

// keyIn returns a key of the shard that begins with the prefix.
func (d *testData) keyIn(shard uint64, prefix string) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint(prefix, "-", i); d.shardOf(key) == shard {
			return key
		}
	}
}

// largeShardBytes is enough for several pages of a move in all releases.
const largeShardBytes = 6 << 20

// enlargeShards makes some shards of a group large, and returns them.
func (d *testData) enlargeShards(g soleReplica) []uint64 {
	d.c.t.Helper()
	const valueBytes = 128 << 10
	shards := d.shardsOf(g)[:3]
	for _, shard := range shards {
		for i := range largeShardBytes / valueBytes {
			d.put(&flotillav1.Put{Key: []byte(d.keyIn(shard, fmt.Sprint("ballast-", i))), Value: slices.Repeat([]byte{byte(i + 1)}, valueBytes)})
		}
	}
	return shards
}

// holdMove moves one of the shards, and leaves the source frozen as soon as the target's report fits. It lets the source
// run for only a moment at a time. If the move still gets past that point, it tries the next shard.
func (c *mixedCluster) holdMove(shards []uint64, source, target soleReplica, fits func(*flotillav1.MoveReport) bool) (moveID uint64) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), wait.Deadline)
	defer cancel()
	server, process := c.ClusterClient(target.node), c.Process(source.node)
	for _, shard := range shards {
		wait.NoError(c.t, func() error {
			order, err := server.MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: shard, ToGroup: target.group})
			moveID = order.GetMoveId()
			return err
		})
		for hasBegun := false; ; {
			process.Signal(syscall.SIGSTOP)
			time.Sleep(5 * time.Millisecond) // for responses that are on their way
			report, err := server.GetNodeReport(ctx, new(flotillav1.GetNodeReportRequest))
			if err != nil {
				c.t.Fatalf("while shard %d moves: %v", shard, err)
			}
			i := slices.IndexFunc(report.Moves, func(m *flotillav1.MoveReport) bool { return m.Id == moveID })
			if i >= 0 && fits(report.Moves[i]) {
				c.t.Logf("held: %v", report.Moves[i])
				return moveID
			}
			process.Signal(syscall.SIGCONT)
			if i < 0 && hasBegun {
				break
			}
			hasBegun = i >= 0
			time.Sleep(time.Millisecond)
		}
	}
	c.t.Fatalf("the moves of the shards %v have all ended before they could be held", shards)
	return 0
}

// holdIntent commits a transaction that sets both keys to "yes". It leaves the participant frozen, before that has
// learned of the decision.
func (d *testData) holdIntent(participant soleReplica, participantKey string, home soleReplica, homeKey string) {
	d.c.t.Helper()
	step := func(g soleReplica, key string, session *flotillav1.Session, txn *flotillav1.Txn) (*flotillav1.Response, error) {
		put := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key), Value: []byte("yes")}}}
		txn.Parts = []*flotillav1.TxnPart{{Shard: d.shardOf(key), Ops: []*flotillav1.Op{put}}}
		q := &flotillav1.Request{Id: 1, Group: g.group, Shard: d.shardOf(key), Session: session, Txn: txn}
		return flotillav1.NewKVClient(d.c.Conn(g.node)).Do(d.c.t.Context(), q)
	}
	number := func(key string, s *flotillav1.Session) *flotillav1.TxnNumber {
		return &flotillav1.TxnNumber{Shard: d.shardOf(key), ClientId: s.ClientId, BirthMs: s.BirthMs, Seq: s.Seq}
	}
	// If the test is slow to freeze it, the participant has the transaction aborted.
	wait.NoError(d.c.t, func() error {
		prepare, decide := newSession(), newSession()
		d.c.Process(participant.node).Signal(syscall.SIGCONT)
		r, err := step(participant, participantKey, prepare, &flotillav1.Txn{Step: flotillav1.Txn_PREPARE, Home: number(homeKey, decide)})
		if err != nil || r.Code != flotillav1.Code_OK {
			return fmt.Errorf("prepare: %v, %w", r, err)
		}
		d.c.Process(participant.node).Signal(syscall.SIGSTOP)
		r, err = step(home, homeKey, decide, &flotillav1.Txn{
			Step: flotillav1.Txn_DECIDE, Verdict: flotillav1.Txn_COMPARED, Participants: []*flotillav1.TxnNumber{number(participantKey, prepare)},
		})
		if err != nil || r.Code != flotillav1.Code_OK || r.Verdict != flotillav1.Txn_COMPARED {
			return fmt.Errorf("decide: %v, %w", r, err)
		}
		return nil
	})
}
