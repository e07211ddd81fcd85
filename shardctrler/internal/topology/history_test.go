package topology

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/fnv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file draws and applies the histories whose sums released_test.go pins. A change to what it draws changes all sums.

// sum applies a long history of valid and invalid commands, and returns a hash of all stored records and results. It
// passes each entry to the function observe.
func (h history) sum(t *testing.T, observe func(appliedEntry)) uint64 {
	sum := hashedRecords{fnv.New64a()}
	h.state = new(State)
	for i := range 8_000 {
		var encoded [][]byte
		for range 1 + h.intN(3)/2 {
			c := h.withLevel5(h.atLevel(h.next()))
			for _, draw := range h.furtherDraws {
				c = draw(&h, c)
			}
			command := EncodeCommand(c)
			// The hashes of level 1 do not include the commands.
			if h.level > protocol.Level1 {
				sum.Write(command)
			}
			encoded = append(encoded, command)
		}
		entry := appliedEntry{RecordWriter: sum, commands: encoded, answers: make([]any, len(encoded)), before: h.state}
		next, err := h.state.ApplyEntry(&entry, raft.Index(i+1), int64(i)*700+h.clockOffset, encoded, entry.answers)
		if err != nil {
			t.Fatal(err)
		}
		h.state, entry.after = next, next
		for _, a := range entry.answers {
			fmt.Fprintln(sum, answerText(a))
		}
		observe(entry)
	}
	if got := h.state.FeatureLevel(); got != h.level {
		t.Fatalf("history %d ends at level %d, want %d", h.seed, got, h.level)
	}
	return sum.Sum64()
}

// appliedEntry is an entry of a history, with its results.
type appliedEntry struct {
	RecordWriter
	commands      [][]byte
	answers       []any
	before, after *State
	// hasEffect is true if the entry has stored more than its index and a receipt.
	hasEffect bool
}

func (e *appliedEntry) Set(key, value []byte) {
	if kind := recordKind(key[0]); kind != recordMeta && kind != recordReceipt {
		e.hasEffect = true
	}
	e.RecordWriter.Set(key, value)
}

// hashedRecords is a RecordWriter that hashes the records.
type hashedRecords struct{ hash.Hash64 }

func (h hashedRecords) Set(key, value []byte) {
	h.Write(binary.BigEndian.AppendUint32(nil, uint32(len(value))))
	h.Write(key)
	h.Write(value)
}
func (h hashedRecords) Delete(key []byte) { h.Write(key) }

// answerText formats a result without the wording of refusals, which only goes to the caller and is never stored.
func answerText(answer any) string {
	switch a := answer.(type) {
	case Committed:
		text := "committed"
		for _, err := range a.Refused {
			text += " " + answerText(err)
		}
		return text
	case error:
		var invalid *InvalidError
		var stale *StaleError
		return fmt.Sprint("refused ", errors.As(a, &invalid), errors.As(a, &stale))
	}
	return fmt.Sprintf("%+v", answer)
}

// history draws commands that fit the current state. It has its own random number generator, because a library's
// sequence may change.
type history struct {
	seed uint64
	// level is the feature level that the cluster is raised to during the history.
	level uint32
	// Each of furtherDraws may replace or adapt the command that has been drawn.
	furtherDraws []draw
	drawCount    uint64
	// clockOffset is added to the stamps of entries, in milliseconds.
	clockOffset int64
	state       *State
}

type draw func(*history, Command) Command

// intN returns a pseudo-random number in [0, n).
func (h *history) intN(n int) int {
	h.drawCount++
	x := (h.seed<<32 + h.drawCount) * 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return int((x ^ x>>31) % uint64(n))
}

// often returns true seven times out of eight.
func (h *history) often() bool { return h.intN(8) > 0 }

// pick returns one of the choices at random, or the zero value if there is none.
func pick[T any](h *history, choices []T) (chosen T) {
	if len(choices) > 0 {
		chosen = choices[h.intN(len(choices))]
	}
	return chosen
}

func (h *history) node() raft.NodeID {
	if h.often() {
		return pick(h, h.state.Nodes).ID
	}
	return raft.NodeID(h.intN(12))
}

func (h *history) group() raft.GroupID {
	if h.often() {
		return pick(h, h.state.Groups).ID
	}
	return raft.GroupID(h.intN(12))
}

func (h *history) shard() shardmap.ShardID {
	return shardmap.ShardID(h.intN(max(1, len(h.state.Shards)) + h.intN(2)))
}

func (h *history) registration() Registration {
	name := string(rune('a' + h.intN(9)))
	r := Registration{RandomID: fmt.Sprint("random-", name, h.intN(8)/7), Name: name, Zone: fmt.Sprint("z", h.intN(3)), Addr: name + ":1",
		GossipAddr: name + ":2", RespAddr: name + ":3", HTTPAddr: name + ":4", Version: fmt.Sprint("v", h.intN(9)/8)}
	if h.intN(30) == 0 {
		r.Addr = ""
	}
	return r
}

// next draws a command. Most commands refer to nodes, groups, operations or moves that exist.
func (h *history) next() Command {
	s := h.state
	if s.ClusterID == "" || h.intN(200) == 0 {
		return Init{ClusterID: "cluster", Shards: uint64(pick(h, []int{16, 300, 300, 70})), Replicas: uint64(1 + h.intN(4)), Groups: uint64(1 + h.intN(5)),
			ReplaceAfter: uint64(h.intN(2) * 70_000), First: h.registration()}
	}
	if len(s.Nodes) < 5 {
		return Register{Registration: h.registration()}
	}
	switch h.intN(24) {
	case 0:
		return Register{ClusterID: pick(h, []string{"", s.ClusterID, "other"}), Node: pick(h, []raft.NodeID{0, h.node()}), Registration: h.registration()}
	case 1:
		return Prefer{Group: h.group(), Node: h.node()}
	case 2:
		return OrderMove{Shard: h.shard(), To: h.group()}
	case 3:
		return OrderMove{Shard: h.shard(), To: raft.GroupID(0)}
	case 4:
		return CancelMove{Move: h.move()}
	case 5, 6, 7:
		return ReportMove{Move: h.move(), State: MoveState(h.intN(5)), Pause: int64(h.intN(90)), Bytes: int64(h.intN(1000) - 1)}
	case 8:
		return StallMove{Move: h.move(), Stalled: h.intN(2) == 0}
	case 9:
		if len(s.Configs) > 0 && h.intN(2) == 0 {
			return RemoveGroup{Group: h.group()}
		}
		return h.addGroups()
	case 10:
		return DrainNode{Node: h.node(), Back: h.intN(2) == 0}
	case 11:
		return pick(h, []Command{Prefer{Group: h.group(), Node: h.node()}, RemoveNode{Node: h.node()}})
	case 12:
		g := h.groupOf(h.group())
		m := pick(h, g.Members)
		return RecoverGroup{Group: g.ID, Node: m.Node, Replica: m.Replica}
	case 13:
		return h.configRecovery()
	case 14, 15, 16:
		return h.finish()
	case 17:
		g := h.groupOf(h.group())
		return Observe{Group: g.ID, Epoch: g.Epoch + uint64(h.intN(3)), Members: h.members(g)}
	}
	return h.commit()
}

// atLevel adapts or replaces a command to exercise the levels above 1. The cluster begins one level below h.level, and
// a later RaiseLevel raises it.
func (h *history) atLevel(c Command) Command {
	if h.level == protocol.Level1 {
		return c
	}
	switch c := c.(type) {
	case Init:
		c.Level = h.level - 1
		return c
	case Register:
		c.Highest = pick(h, []uint32{h.level, h.level, h.level, h.level - 1, 0})
		return c
	}
	if h.intN(300) == 0 {
		raise := RaiseLevel{Level: h.level, By: "history"}
		for _, n := range h.state.Nodes[h.intN(2):] {
			raise.Nodes = append(raise.Nodes, n.ID)
		}
		return raise
	}
	if h.state.Has(protocol.Level4) {
		c = h.withSettings(c)
	}
	if h.state.Has(protocol.Level3) {
		return h.withUsers(c)
	}
	return c
}

func (h *history) withUsers(c Command) Command {
	name := fmt.Sprint("user", h.intN(5))
	switch h.intN(40) {
	case 0, 1:
		user, _ := h.state.User(name)
		c = PutUser{Name: name, Rules: fmt.Sprint("on ~", h.intN(9)), BaseRevision: user.Revision + uint64(h.intN(6)/5), RedactedRules: "on"}
	case 2:
		c = DeleteUsers{Names: []string{name, "nobody"}}
	case 3:
		c = SetEnforced{On: h.intN(2) == 0}
	case 4:
		c = NoteRestore{Description: fmt.Sprint("backup ", h.intN(2))}
	}
	if IsOrder(c) && h.intN(2) == 0 {
		return UserOrder{User: name, Order: c}
	}
	return c
}

// withSettings sometimes replaces a command by one of level 4.
func (h *history) withSettings(c Command) Command {
	switch h.intN(40) {
	case 0:
		return pick(h, []Set{
			{Name: SettingGroups, Number: 1}, {Name: SettingGroups, Number: 1}, {Name: SettingBalancing, Number: uint64(h.intN(2))},
			{Name: SettingReplicas, Number: uint64(h.intN(4))}, {Name: SettingCopyRate, Number: uint64(h.intN(3)) << 20},
			{Name: SettingReplaceAfter, Number: uint64(h.intN(3000))}, {Name: SettingLeaderZone, Text: h.registration().Zone}, {Name: "none"},
		})
	case 1:
		b := Rebalance{Config: h.state.Config().Num, Shards: []Reassigned{{Shard: h.shard(), To: h.group()}}}
		switch h.intN(3) {
		case 0:
			b.Add, b.Shards[0].To = []NewGroup{h.newGroup()}, h.state.LastGroup+1
		case 1:
			b.Remove = []raft.GroupID{h.group()}
		}
		return Commit{Operations: []Operation{{Reason: "reason", Body: b}}}
	}
	if IsOrder(c) && h.intN(2) == 0 {
		after := h.state.LastReceipt() - uint64(h.intN(8)/6)
		return Once{ID: uint64(h.intN(9)), After: after, Subject: pick(h, []string{"", "a", "b"}), Order: c}
	}
	return c
}

func (h *history) groupOf(id raft.GroupID) Group {
	for _, g := range h.state.Groups {
		if g.ID == id {
			return g
		}
	}
	return Group{ID: id}
}

func (h *history) move() OperationID {
	if h.often() {
		var active []OperationID
		for _, m := range h.state.Moves {
			if m.Ended == 0 {
				active = append(active, m.ID)
			}
		}
		return pick(h, active)
	}
	return pick(h, h.state.Moves).ID
}

func (h *history) newGroup() NewGroup {
	var g NewGroup
	for _, n := range h.state.Nodes {
		if uint64(len(g.Nodes)) < h.state.Policy.Replicas && (n.State == shardmap.NodeUp || !h.often()) && h.intN(3) > 0 {
			g.Nodes = append(g.Nodes, n.ID)
		}
	}
	g.Preferred = pick(h, g.Nodes)
	return g
}

func (h *history) addGroups() AddGroups {
	add := AddGroups{Groups: []NewGroup{h.newGroup()}}
	if h.intN(3) == 0 {
		add.Groups = append(add.Groups, h.newGroup())
	}
	if len(h.state.Configs) > 0 && h.intN(2) == 0 {
		add.Config = h.state.Configs[len(h.state.Configs)-1].Num - shardmap.ConfigNum(h.intN(2))
	}
	return add
}

// members returns a changed membership of g, in which some learners are promoted and some members are removed.
func (h *history) members(g Group) []shardmap.Member {
	var members []shardmap.Member
	for _, m := range g.Members {
		m.First, m.Gone = false, false
		if m.Learner && h.intN(3) > 0 {
			m.Learner = false
		}
		if len(g.Members) < 3 || h.intN(5) > 0 {
			members = append(members, m)
		}
	}
	return members
}

// configRecovery draws a recovery of the config group, or a command that follows from one.
func (h *history) configRecovery() Command {
	s := h.state
	if len(s.Doubts) == 0 && s.Lost == (Lost{}) && h.intN(20) > 0 {
		return Prefer{Group: h.group(), Node: h.node()}
	}
	switch h.intN(6) {
	case 0:
		if h.intN(10) == 0 {
			return TakeOver{ClusterID: s.ClusterID + "'", From: pick(h, []string{s.ClusterID, s.ClusterID, "other"}), Floor: 1 << 21}
		}
	case 1:
		if s.Lost.Groups.Through > 0 && h.intN(8) == 0 {
			return AdoptGroup{Group: raft.GroupID(s.Lost.Groups.After) + 1 + raft.GroupID(h.intN(4)), Epoch: 4,
				Members: []shardmap.Member{{Replica: 1, Node: h.node()}, {Replica: 2, Node: raft.NodeID(s.Lost.Nodes.After) + 1 + raft.NodeID(h.intN(2))}}}
		}
	}
	for _, doubt := range s.Doubts {
		if len(doubt.Missing) > 0 && h.intN(2) == 0 {
			return RemakeShard{Shard: pick(h, doubt.Missing)}
		}
	}
	return RemakeShard{Shard: h.shard()}
}

// finish draws a command that ends a pending operation, usually of the matching kind.
func (h *history) finish() Command {
	o := pick(h, h.state.Operations)
	switch b := o.Body.(type) {
	case ChangeMembership:
		if h.often() {
			return Observe{Group: b.Group, Epoch: b.Epoch + 1, Members: b.Members}
		}
	case Recover:
		return Observe{Group: b.Group, Epoch: b.Epoch, Members: []shardmap.Member{{Replica: b.Replica, Node: b.Node}}}
	case Settle:
		return ReportShards{Operation: o.ID, Epoch: h.groupOf(b.Group).Epoch, Shards: h.claims(b.Group)}
	}
	return Finish{Operation: o.ID, Done: h.often(), Detail: "detail"}
}

// claims returns the shards that the table assigns to a group, with occasional differences.
func (h *history) claims(group raft.GroupID) (claims []Claim) {
	for i, assignment := range h.state.Shards {
		c := Claim{Shard: shardmap.ShardID(i), Generation: assignment.Generation, Serves: true}
		switch {
		case h.intN(900) == 0:
			c.Generation += 2
		case assignment.Group != group, h.intN(900) == 0:
			continue
		case h.intN(900) == 0:
			c.Serves, c.HandedOff = false, true
		}
		claims = append(claims, c)
	}
	return claims
}

// commit draws a Commit with operations that a planner might have made.
func (h *history) commit() Command {
	c := Commit{}
	for range 1 + h.intN(3) {
		c.Operations = append(c.Operations, Operation{Reason: strings.Repeat("reason ", h.intN(200)), Body: h.operation()})
	}
	if h.intN(3) > 0 {
		c.Applied, c.Inputs = h.state.Applied, []byte("scene")
	}
	return c
}

func (h *history) operation() Body {
	s := h.state
	if len(s.Configs) == 0 {
		if h.intN(3) > 0 {
			return h.createGroups()
		}
	}
	g := h.groupOf(h.group())
	switch h.intN(14) {
	case 0:
		return SetNodeState{Node: h.node(), State: shardmap.NodeDown}
	case 1, 2, 3:
		return SetNodeState{Node: h.node(), State: shardmap.NodeUp}
	case 4, 5:
		return Birth{Group: g.ID, Generation: 1}
	case 6:
		return TransferLeader{Group: g.ID, Epoch: g.Epoch, To: h.node()}
	case 7:
		members := h.members(g)
		if h.intN(2) == 0 {
			members = append(members, shardmap.Member{Node: h.node(), Learner: h.often()})
		}
		return ChangeMembership{Group: g.ID, Epoch: g.Epoch, Members: members}
	case 8:
		return DestroyGroup{Group: g.ID}
	case 9:
		return SetPreferred{Group: g.ID, Node: h.node()}
	case 10:
		r := Reassign{Shards: []Reassigned{{Shard: h.shard(), To: h.group()}}, Expected: Expectation{Group: g.ID, Weight: 9}}
		if len(s.Configs) > 0 {
			r.Config = s.Configs[len(s.Configs)-1].Num
		}
		return r
	case 11:
		n := NoteEffect{Has: 3, Others: 4}
		if len(s.Configs) > 0 {
			n.Config = s.Configs[len(s.Configs)-1].Num
		}
		return n
	case 12:
		for _, doubt := range s.Doubts {
			if !doubt.Settled && h.intN(2) == 0 {
				return Settle{Group: doubt.Group}
			}
		}
		return Settle{Group: g.ID}
	}
	return h.startMove()
}

func (h *history) createGroups() CreateGroups {
	var c CreateGroups
	for range h.state.Policy.Groups {
		c.Groups = append(c.Groups, h.newGroup())
	}
	for range h.state.Shards {
		c.Owners = append(c.Owners, uint64(h.intN(int(h.state.Policy.Groups))))
	}
	return c
}

// startMove begins one of the moves that the config asks for.
func (h *history) startMove() Body {
	s := h.state
	first := int(h.shard())
	for i := range s.Shards {
		shard := (first + i) % len(s.Shards)
		assignment := s.Shards[shard]
		if len(s.Configs) > 0 && s.Configs[len(s.Configs)-1].Owners[shard] != assignment.Group {
			return StartMove{Shard: shardmap.ShardID(shard), From: assignment.Group, To: s.Configs[len(s.Configs)-1].Owners[shard], Generation: assignment.Generation}
		}
	}
	return StartMove{Shard: h.shard(), From: h.group(), To: h.group(), Generation: 1}
}

// withLevel5 sometimes replaces a command by one about probation or damage, from level 5 on.
func (h *history) withLevel5(c Command) Command {
	if !h.state.Has(protocol.Level5) {
		return c
	}
	switch h.intN(200) {
	case 0, 1:
		return ReportFailures{Node: h.node(), Failures: []Failure{{Number: h.drawCount, Age: time.Duration(h.intN(100)) * time.Second, Cause: "a crash"}}}
	case 110:
		began := h.state.Time - int64(h.intN(1000))
		return ReportPasses{Passes: []Pass{{Group: h.group(), Began: began, Next: "k"[:h.intN(2)], Bytes: 9}}, Verified: began}
	case 111:
		return ReportDispute{Group: h.group(), Shards: []uint64{uint64(h.shard())}}
	case 112:
		kind := pick(h, []string{FindingDamaged, FindingDifferent, FindingRepaired, FindingLost})
		return ReportFindings{Node: h.node(), Findings: []Finding{{Number: h.drawCount, Kind: kind, Node: h.node(), Group: h.group()}}}
	case 113:
		return Set{Name: SettingVerifyEvery, Number: uint64(h.intN(4)) * uint64(day.Milliseconds()) / 2}
	case 100:
		return ReportAbsence{Node: h.node()}
	case 101:
		return ReportFailures{Node: h.node(), Failures: []Failure{{Number: h.drawCount, Cause: "a disk error", Severe: true}}}
	case 2:
		r := pick(h, h.state.Failures)
		return EndProbation{Node: r.Node, Number: r.Number}
	}
	return c
}
