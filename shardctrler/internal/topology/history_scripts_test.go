package topology

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file has the scripted histories whose sums released_test.go pins. They reach the limits and the rare cases that
// drawn histories miss. They must not change.

// script applies entries, and hashes their records and results.
type script struct {
	t       *testing.T
	level   uint32
	state   *State
	records hashedRecords
}

// sumOfScript runs a script at a feature level, and returns its hash.
func sumOfScript(t *testing.T, level uint32, run func(*script)) uint64 {
	s := &script{t: t, level: level, state: new(State), records: hashedRecords{fnv.New64a()}}
	run(s)
	return s.records.Sum64()
}

// apply applies one entry, and returns the result of its last command.
func (s *script) apply(commands ...Command) any {
	var encoded [][]byte
	for _, c := range commands {
		encoded = append(encoded, EncodeCommand(c))
	}
	answers := make([]any, len(commands))
	next, err := s.state.ApplyEntry(s.records, s.state.Applied+1, s.state.Time+700, encoded, answers)
	if err != nil {
		s.t.Fatal(err)
	}
	s.state = next
	for _, a := range answers {
		fmt.Fprintln(s.records, answerText(a))
	}
	return answers[len(answers)-1]
}

func (s *script) commit(bodies ...Body) {
	var c Commit
	for _, b := range bodies {
		c.Operations = append(c.Operations, Operation{Reason: "reason", Body: b})
	}
	s.apply(c)
}

func (s *script) register(number int) Register {
	name := fmt.Sprint("n", number)
	return Register{Registration: Registration{RandomID: name, Name: name, Addr: name + ":1"}, Highest: protocol.Level7}
}

// create makes a cluster whose groups have three replicas. The shards go round the groups, and the preferred leaders
// round the nodes.
func (s *script) create(nodes, groups, shards int) {
	s.apply(Init{ClusterID: "cluster", Level: s.level, Shards: uint64(shards), Replicas: 3, Groups: uint64(groups), First: s.register(1).Registration})
	for n := 2; n <= nodes; n++ {
		s.apply(s.register(n))
	}
	var c CreateGroups
	for g := range groups {
		node := func(i int) raft.NodeID { return raft.NodeID(1 + (g+i)%nodes) }
		c.Groups = append(c.Groups, NewGroup{Nodes: []raft.NodeID{node(0), node(1), node(2)}, Preferred: node(0)})
	}
	for shard := range shards {
		c.Owners = append(c.Owners, uint64(shard%groups))
	}
	s.commit(c)
	for _, g := range s.state.Groups[1:] {
		s.commit(Birth{Group: g.ID, Generation: 1})
		s.apply(Finish{Operation: s.state.LastOperation, Done: true})
	}
}

// nextGroup returns the data group after the one that serves a shard.
func (s *script) nextGroup(shard shardmap.ShardID) raft.GroupID {
	if group := s.state.Shards[shard].Group; group < s.state.LastGroup {
		return group + 1
	}
	return s.state.Groups[1].ID
}

// orderMove orders a shard to the next group.
func (s *script) orderMove(shard shardmap.ShardID) OperationID {
	ordered, _ := s.apply(OrderMove{Shard: shard, To: s.nextGroup(shard)}).(Ordered)
	return ordered.Move
}

// reassign assigns a range of shards to their next groups.
func (s *script) reassign(first, count int) {
	r := Reassign{Config: s.state.Config().Num}
	for i := range count {
		shard := shardmap.ShardID(first + i)
		r.Shards = append(r.Shards, Reassigned{Shard: shard, To: s.nextGroup(shard)})
	}
	s.commit(r)
}

func (s *script) startMove(shard shardmap.ShardID) Body {
	now := s.state.Shards[shard]
	return StartMove{Shard: shard, From: now.Group, To: s.nextGroup(shard), Generation: now.Generation}
}

// scriptOfManyNodes exceeds the limit of nodes. Of four removed nodes, one still has replicas, and one has an ID that a
// recovery has skipped. So only two make room.
func scriptOfManyNodes(s *script) {
	s.create(5, 2, 16)
	s.commit(SetNodeState{Node: 3, State: shardmap.NodeDown})
	s.apply(RemoveNode{Node: 3})
	s.apply(TakeOver{ClusterID: "recovered", From: "cluster"})
	forgotten := s.register(6)
	forgotten.ClusterID, forgotten.Node = "recovered", 6
	s.apply(forgotten, RemoveNode{Node: 6})
	s.apply(s.register(7), s.register(8))
	deleted := s.register(7)
	deleted.ClusterID, deleted.Node = "recovered", s.state.LastNode-1
	s.apply(RemoveNode{Node: deleted.Node + 1}, RemoveNode{Node: deleted.Node})
	var others []Command
	for n := 9; n <= 4_096; n++ {
		others = append(others, s.register(n))
	}
	s.apply(others...)
	for n := range 3 {
		s.apply(s.register(5_000 + n))
	}
	s.apply(deleted, forgotten)
}

// scriptOfOldMoves exceeds the limits of ended moves, configs and receipts. The oldest move never ends.
func scriptOfOldMoves(s *script) {
	s.create(3, 3, 16)
	s.orderMove(0)
	for i := range 1_030 {
		s.apply(Once{ID: uint64(1 + i), After: s.state.LastReceipt(), Order: OrderMove{Shard: 1, To: s.nextGroup(1)}})
		s.apply(ReportMove{Move: s.state.LastOperation, State: MoveDone})
	}
}

// scriptOfManyMoves reaches the limits of one Reassign, of large configs, and of active moves. Below level 6, it also
// reaches the limits of the moves that run at a node, and in the cluster.
func scriptOfManyMoves(s *script) {
	s.create(50, 200, 16_384)
	s.reassign(0, 257)
	for i := range 260 {
		s.reassign(10_000+i, 1)
	}
	for i := range 16 {
		s.reassign(256*i, 256)
	}
	// The sources of these moves have the same preferred leader.
	var moves []Body
	for shard := shardmap.ShardID(0); shard < 4_095; shard += 50 {
		moves = append(moves, s.startMove(shard))
	}
	for shard := range shardmap.ShardID(4_095) {
		if shard%50 != 0 {
			moves = append(moves, s.startMove(shard))
		}
	}
	s.commit(moves...)
	s.orderMove(5_000)
	s.orderMove(5_001)
}

// scriptOfInterruptedMoves cancels moves that other moves or orders have replaced. It then raises the level while a
// pinned shard moves.
func scriptOfInterruptedMoves(s *script) {
	s.create(3, 3, 16)
	first := s.orderMove(0)
	s.orderMove(0)
	s.apply(ReportMove{Move: first, State: MoveCancelled})
	s.commit(s.startMove(0))
	s.apply(CancelMove{Move: first})

	first = s.orderMove(1)
	s.apply(ReportMove{Move: first, State: MoveCancelled})
	s.apply(ReportMove{Move: s.orderMove(1), State: MoveCancelled})
	s.apply(CancelMove{Move: first})

	s.apply(ReportMove{Move: s.orderMove(2), State: MoveDone})
	pinned := s.orderMove(2)
	s.apply(RaiseLevel{Level: protocol.Level7, Nodes: []raft.NodeID{1, 2, 3}})
	s.apply(CancelMove{Move: pinned})
}

// scriptOfLostShards has two groups report no shards after a recovery. The third has all shards but two, which an
// operator remakes.
func scriptOfLostShards(s *script) {
	s.create(3, 3, 16)
	s.apply(TakeOver{ClusterID: "recovered", From: "cluster"})
	report := func(g Group, claims []Claim) {
		s.commit(Settle{Group: g.ID})
		s.apply(ReportShards{Operation: s.state.LastOperation, Epoch: g.Epoch, Shards: claims})
	}
	groups := s.state.Groups[1:]
	report(groups[0], nil)
	report(groups[1], nil)
	var claims []Claim
	for shard := range shardmap.ShardID(17) {
		if shard != 4 && shard != 7 {
			claims = append(claims, Claim{Shard: shard, Generation: 3, Serves: true})
		}
	}
	report(groups[2], claims)
	report(groups[0], nil)
	report(groups[1], nil)
	s.apply(RemakeShards{Shards: []shardmap.ShardID{4, 7}})
	report(groups[1], nil)
}

// scriptOfFloods exceeds the limits of users, and of the events of findings.
func scriptOfFloods(s *script) {
	s.create(3, 3, 16)
	s.apply(PutUser{Name: "large", Rules: strings.Repeat("r", limits.UserBytesMax+1)})
	var large []string
	for i := range 1 + limits.UsersBytesMax/limits.UserBytesMax {
		large = append(large, fmt.Sprint("large", i))
		s.apply(PutUser{Name: large[i], Rules: strings.Repeat("r", limits.UserBytesMax)})
	}
	s.apply(Once{ID: 1, Order: DeleteUsers{Names: large}})
	s.apply(Once{ID: 2, After: 1, Refused: true})
	var users []Command
	for i := range limits.UsersMax + 1 {
		users = append(users, PutUser{Name: fmt.Sprint("user", i), Rules: "on"})
	}
	s.apply(users...)
	for i := range uint64(200) {
		s.apply(ReportFindings{Node: 1, Findings: []Finding{{Number: i / 2, Kind: FindingDamaged, Node: 1, Group: 2}}})
	}
}

// scriptOfBounds tries numbers on both sides of their bounds.
func scriptOfBounds(s *script) {
	const dayMs = 24 * 3600 * 1000
	s.create(12, 3, 1_024)
	for _, name := range []string{SettingReplicas, SettingCopyRate, SettingReplaceAfter, SettingRightsTimeout, SettingVerifyEvery} {
		for _, bound := range []uint64{8, 1_000, 5_000, 64 << 10, 7 * dayMs, 365 * dayMs, 3_650 * dayMs, 1 << 40} {
			s.apply(Set{Name: name, Number: bound - 1}, Set{Name: name, Number: bound}, Set{Name: name, Number: bound + 1})
		}
	}
	s.apply(Set{Name: SettingReplicas, Number: 3})
	for _, count := range []int{257, 256} {
		s.apply(AddGroups{Groups: slices.Repeat([]NewGroup{{Nodes: []raft.NodeID{1, 2, 3}}}, count)})
	}
	g := s.state.Groups[1]
	members := slices.Clone(g.Members)
	for node := raft.NodeID(4); node <= 10; node++ {
		members = append(members, shardmap.Member{Node: node, Learner: true})
	}
	s.commit(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}, ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members[:9]})
}

// scriptOfMaintenance tries to make a group depend on a node in maintenance.
func scriptOfMaintenance(s *script) {
	s.create(4, 1, 16)
	s.apply(MaintainNode{Node: 2, For: time.Hour})
	g := s.state.Groups[1]
	s.apply(Prefer{Group: g.ID, Node: 2})
	s.commit(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: g.Members[:2]})
	s.commit(ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: []shardmap.Member{g.Members[0], g.Members[2]}})
	s.apply(MoveReplica{Group: g.ID, From: 4, To: 2})
}

// scriptOfZones orders replicas to move in many small states. Their nodes may lack a zone, and be down, drained, removed,
// on probation or in maintenance. Their times are often at the limits of the rule in order_zones.go.
func scriptOfZones(s *script) {
	var h history
	zones := []string{"", "", "a", "b", "c", "d"}
	near := func(times ...int64) int64 { return pick(&h, times) + int64(h.intN(3)) - 1 }
	for range 20_000 {
		const since, replaceAfter = 1_000_000, 70_000
		policy := Policy{Replicas: uint64(1 + h.intN(5)), LeaderZone: pick(&h, zones), ReplaceAfter: replaceAfter}
		state, g := &State{ClusterID: "cluster", Level: s.level, Time: 2 * since, Policy: policy}, Group{ID: 2, Born: true}
		oneIn := 2 + h.intN(2)
		for i := range 3 + h.intN(10) {
			n := Node{ID: raft.NodeID(1 + i), Registration: Registration{Zone: pick(&h, zones)}, State: shardmap.NodeUp, Drain: h.intN(10) == 0}
			if h.intN(oneIn) == 0 {
				n.State = shardmap.NodeDown
			} else if h.intN(6) == 0 {
				n.State = pick(&h, []shardmap.NodeState{shardmap.NodeDraining, shardmap.NodeRemoved})
			}
			if h.intN(oneIn) == 0 {
				last := since + near(1, replaceAfter-60_000, replaceAfter-500, replaceAfter)
				state.Failures = append(state.Failures, FailureRecord{Node: n.ID, Count: uint64(h.intN(5)), Since: since, Times: []int64{last}})
				n.Since = last + 5_000 + near(0, 60_000)
			}
			if h.intN(6) == 0 {
				// The type of this record has another name in release 0.7.0.
				value := binary.AppendVarint(binary.AppendUvarint([]byte{recordVersion}, uint64(n.ID)), 3*since)
				if err := state.load(recordKey{recordMaintenance, uint64(n.ID)}.encode(), value); err != nil {
					s.t.Fatal(err)
				}
			}
			if h.intN(2) == 0 {
				g.Members = append(g.Members, shardmap.Member{Replica: raft.ReplicaID(n.ID), Node: n.ID, Learner: h.intN(6) == 0})
			}
			state.Nodes = append(state.Nodes, n)
		}
		state.Groups = []Group{g}
		for _, to := range state.Nodes {
			s.state = state
			s.apply(MoveReplica{Group: g.ID, From: pick(&h, g.Members).Node, To: to.ID})
		}
	}
}

// scriptOfStandIns hashes the leaders that the shard map names while their preferred nodes are down, slow or in
// maintenance. The map is not stored, but its revision must stand for the same content in every release.
func scriptOfStandIns(s *script) {
	var h history
	for round := range 40 {
		s.state = new(State)
		s.create(6, 12, 16)
		s.state.Policy.Hash = []shardmap.Hash{shardmap.XXHash, shardmap.Slots}[round%2]
		for range 30 {
			node := raft.NodeID(1 + h.intN(6))
			zoned := s.register(int(node))
			zoned.Zone = pick(&h, []string{"a", "b"})
			s.apply(pick(&h, []Command{
				zoned,
				commitOfBody(SetNodeState{Node: node, State: pick(&h, []shardmap.NodeState{shardmap.NodeUp, shardmap.NodeDown})}),
				SetSpeed{Node: node, Speed: Speed(h.intN(4)), Own: time.Second, Best: time.Millisecond},
				MaintainNode{Node: node, For: time.Hour},
				ReportFailures{Node: node, Failures: []Failure{{Number: h.drawCount, Cause: "a disk error", Severe: true}}},
				Set{Name: SettingLeaderZone, Text: zoned.Zone},
				DrainNode{Node: node, Back: h.intN(2) == 0},
			}))
			for _, g := range s.state.Map().Groups {
				fmt.Fprintln(s.records, g.ID, g.Preferred)
			}
		}
	}
}
