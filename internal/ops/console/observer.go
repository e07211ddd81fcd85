package console

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	askTimeout    = 2 * time.Second // for one look
	eventsTimeout = 500 * time.Millisecond
	loadsEvery    = 3 * time.Second // loads are means of ten seconds, and finding the hottest keys costs something
	eventsMax     = 200
	movesMax      = 200
	shownMax      = 300 // bytes of a reason or another text
)

// observer makes States of what the cluster answers. One goroutine at a time uses it.
type observer struct {
	options Options
	cluster Observer
	loaded  time.Time // when it last asked for loads

	// What the last State was made of: what is the same again need not be looked at again.
	shardMap *shardmap.Map
	states   map[uint64]string // of nodes
	groups   []*flotillav1.GroupStatus
}

func newObserver(o Options) *observer { return &observer{options: o, cluster: o.Observe()} }

// answers are what the cluster has said at one look.
type answers struct {
	status *flotillav1.ClusterStatus
	health report.Health
	err    error // of the status
	loads  bool  // the status has loads
	events []*flotillav1.Event
	moves  []*flotillav1.Move // all that are kept; nil if nothing has happened to any
}

// look returns the present state. What cannot be known now stays as it was at the last look.
func (o *observer) look(ctx context.Context, before *State) *State {
	now := time.Now()
	a := o.ask(ctx, before)
	s := &State{Cluster: before.Cluster, Config: before.Config, Via: o.options.Name, Version: o.options.Version, Now: now.UnixMilli(),
		Nodes: before.Nodes, Groups: before.Groups, Shards: before.Shards, Loads: before.Loads, Moves: before.Moves, Events: before.Events, History: before.History}
	if m := o.options.Map(); m != nil && m != o.shardMap {
		o.shardMap = m
		s.Shards = make(ShardTable, len(m.Shards))
		for i, a := range m.Shards {
			s.Shards[i] = uint64(a.Group)
		}
	}
	if a.err != nil {
		s.Health = unknownHealth(a.err)
		return s
	}
	noteAbsences(a.status, before, now)
	s.Cluster, s.Config = a.status.ClusterId, a.status.ConfigNum
	s.Nodes = nodesOf(a.status, before.Nodes, now)
	s.Groups = o.groupsOf(a.status, before.Groups)
	if a.loads {
		s.Loads = loadsOf(a.status, before.Loads)
	}
	s.Moves = movesOf(a, before.Moves)
	s.Events = eventsOf(a.events, before.Events)
	s.History = historyOf(a.status.Requests, before.History, now)
	s.Health = healthOf(a.status, a.health, now)
	return s
}

// ask asks for everything at the same time. If the config group cannot answer, events and moves stay as they were.
func (o *observer) ask(ctx context.Context, before *State) (a answers) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var asking sync.WaitGroup
	asking.Go(func() {
		q := &flotillav1.GetStatusRequest{Loads: before.Loads == nil || time.Since(o.loaded) >= loadsEvery, RequestsAfterMs: historyFrom(before.History)}
		a.status, a.health, a.err = o.judge(ctx, q, before)
		a.loads = q.Loads && a.err == nil
		if a.loads {
			o.loaded = time.Now()
		}
	})
	asking.Go(func() {
		// Without a leader, the config group takes all the time that it gets.
		ctx, cancel := context.WithTimeout(ctx, eventsTimeout)
		defer cancel()
		last := uint64(0)
		for id := range before.Events {
			last = max(last, id)
		}
		events, err := o.options.Cluster.ListEvents(ctx, &flotillav1.ListEventsRequest{After: last, Limit: eventsMax})
		if err != nil {
			return
		}
		a.events = events.Events
		if len(before.Moves) > 0 && !anyUnderWay(before.Moves) && !slices.ContainsFunc(a.events, isAboutMove) {
			return
		}
		if moves, err := o.options.Cluster.ListMoves(ctx, &flotillav1.ListMovesRequest{Brief: true}); err == nil {
			a.moves = moves.Moves
		}
	})
	asking.Wait()
	return a
}

// judge asks for the status. It asks again if there is a new problem that may pass at once.
func (o *observer) judge(ctx context.Context, q *flotillav1.GetStatusRequest, before *State) (*flotillav1.ClusterStatus, report.Health, error) {
	for first := true; ; first = false {
		s, err := o.cluster.GetStatus(ctx, q)
		if err != nil {
			return nil, report.Health{}, err
		}
		h := report.Judge(s, time.Now())
		doubtful := hasLostNode(s, before) || h.MayPass() && before.Health.Level != string(report.Problem)
		if !first || !doubtful || tick.Sleep(ctx, report.SecondLook) != nil {
			return s, h, nil
		}
	}
}

// hasLostNode reports whether a node does not answer that was up before.
func hasLostNode(s *flotillav1.ClusterStatus, before *State) bool {
	return slices.ContainsFunc(s.Nodes, func(n *flotillav1.NodeStatus) bool {
		return n.Node.GetState() == "down" && before.Nodes[n.Node.GetId()].State == "up"
	})
}

func anyUnderWay(moves map[uint64]Move) bool {
	for _, m := range moves {
		if m.Ended == 0 {
			return true
		}
	}
	return false
}

func isAboutMove(e *flotillav1.Event) bool { return strings.Contains(e.Kind, "move") }

// noteAbsences adds since when nodes are down, as long as the config group has not decided that they are.
func noteAbsences(s *flotillav1.ClusterStatus, before *State, now time.Time) {
	for _, n := range s.Nodes {
		if n.Node.GetState() == "down" && n.DownSinceMs == 0 {
			n.DownSinceMs = cmp.Or(before.Nodes[n.Node.GetId()].Silent, now.UnixMilli())
		}
	}
}

func nodesOf(s *flotillav1.ClusterStatus, before map[uint64]Node, now time.Time) map[uint64]Node {
	nodes := make(map[uint64]Node, len(s.Nodes))
	for _, n := range s.Nodes {
		about := n.GetNode()
		nodes[about.GetId()] = Node{Name: about.GetName(), Zone: about.GetZone(), State: about.GetState(), Silent: n.DownSinceMs, Replaced: n.ReplacedAtMs,
			Addr: about.GetAddr(), Resp: about.GetRespAddr(), HTTP: about.GetHttpAddr(), Version: n.Version, Leaders: n.Leaders, Replicas: n.Replicas,
			Disk: Disk{Free: int64(steady(0, n.DiskFree)), Total: int64(n.DiskTotal)}, Stored: int64(steady(0, n.StoredBytes)),
			Usage: usageOf(n, before[about.GetId()].Usage, now)}
	}
	return nodes
}

func usageOf(n *flotillav1.NodeStatus, before Usage, now time.Time) Usage {
	v := n.Vitals
	if v == nil {
		return Usage{}
	}
	u := Usage{CPU: steady(before.CPU, uint64(100*v.BusyCores)), Cores: n.Cores, Memory: steady(before.Memory, v.MemoryBytes),
		MemoryLimit: v.MemoryLimitBytes, Started: now.UnixMilli() - v.UptimeMs}
	if max(u.Started-before.Started, before.Started-u.Started) <= askTimeout.Milliseconds() {
		u.Started = before.Started // Only the delay of the report differs.
	}
	return u
}

func (o *observer) groupsOf(s *flotillav1.ClusterStatus, before map[uint64]Group) map[uint64]Group {
	states := make(map[uint64]string, len(s.Nodes))
	for _, n := range s.Nodes {
		states[n.Node.GetId()] = n.Node.GetState()
	}
	known := o.groups
	if !maps.Equal(states, o.states) {
		known = nil
	}
	o.states, o.groups = states, s.Groups
	if len(known) > 0 && len(known) == len(s.Groups) && &known[0] == &s.Groups[0] {
		return before
	}
	groups := make(map[uint64]Group, len(s.Groups))
	lost := withoutQuorum(s)
	for i, g := range s.Groups {
		was, there := before[g.Id]
		if !there || i >= len(known) || known[i] != g {
			if group := groupOf(g, states, !lost[g.Id]); !there || !was.equal(group) { // otherwise the new list can be forgotten
				was = group
			}
		}
		groups[g.Id] = was
	}
	return groups
}

func groupOf(g *flotillav1.GroupStatus, states map[uint64]string, quorum bool) Group {
	replicas := make([]Replica, 0, len(g.Replicas))
	for _, r := range g.Replicas {
		lag := roundLag(r.MatchLag)
		if states[r.NodeId] == "down" { // the leader only knows how far it was
			lag = -1
		}
		replicas = append(replicas, Replica{Node: r.NodeId, Role: r.Role, Lag: lag})
	}
	slices.SortFunc(replicas, func(a, b Replica) int { return cmp.Compare(a.Node, b.Node) })
	return Group{Leader: g.LeaderNode, Quorum: quorum, Shards: g.Shards, Bytes: int64(steady(0, g.Size.GetBytes())), Replicas: replicas,
		Empty: g.Shards == 0 && g.Id != configGroup}
}

func withoutQuorum(s *flotillav1.ClusterStatus) map[uint64]bool {
	lost := make(map[uint64]bool)
	for _, id := range report.WithoutQuorum(s) {
		lost[id] = true
	}
	return lost
}

// lagMin is how many entries a follower is behind at any time, if its group is busy.
const lagMin = 256

func roundLag(lag int64) int64 {
	if lag < 0 {
		return -1
	}
	return lag / lagMin * lagMin
}

func loadsOf(s *flotillav1.ClusterStatus, before map[uint64]Load) map[uint64]Load {
	loads := make(map[uint64]Load)
	for _, g := range s.Loads {
		for _, l := range g.Shards {
			was := before[l.Shard]
			loads[l.Shard] = Load{Reads: steady(was.Reads, l.ReadsPerS), Writes: steady(was.Writes, l.WritesPerS), Bytes: steady(was.Bytes, l.BytesPerS),
				Keys: hotKeys(l.HotKeys)}
		}
	}
	return loads
}

func hotKeys(hot []*flotillav1.HotKey) (keys []HotKey) {
	for _, k := range hot {
		db, name := keyname.Split(k.Key)
		key := HotKey{Name: report.ShownKey(string(name)), Database: db, Share: int(100*k.Share/5) * 5, Type: k.Type, Size: steady(0, k.Size)}
		keys = append(keys, key)
	}
	return keys
}

// steady returns a number with two significant digits. It keeps the number before if that is nearly the same, so that
// pages do not flicker.
func steady(before, now uint64) uint64 {
	if diff := max(before, now) - min(before, now); before > 0 && diff < before/10 {
		return before
	}
	unit := uint64(1)
	for now/unit >= 100 {
		unit *= 10
	}
	return now / unit * unit
}

func movesOf(a answers, before map[uint64]Move) map[uint64]Move {
	all := a.moves
	if all == nil && len(a.status.Moves) == 0 {
		return before
	}
	moves := make(map[uint64]Move)
	if all == nil {
		for id, m := range before {
			moves[id] = m
		}
	}
	for _, m := range slices.Concat(all, a.status.Moves) { // the status knows more of those under way
		if moves[m.Id].Ended == 0 {
			moves[m.Id] = moveOf(m)
		}
	}
	return newest(moves, movesMax)
}

func moveOf(m *flotillav1.Move) Move {
	move := Move{Shard: m.Shard, From: m.From, To: m.To, Phase: m.Phase, Percent: percent(m.BytesDone, m.BytesTotal), Bytes: max(0, m.BytesTotal),
		Pause: m.PauseUs, Verified: m.Verified, Waiting: cut(m.WaitingFor), Reason: cut(m.Reason), Started: unixMilli(m.Started), Ended: unixMilli(m.Ended)}
	if m.Ended == "" && m.Begun == "" {
		move.Phase, move.Waiting = "planned", "" // its turn
	}
	return move
}

func percent(done, total int64) int {
	switch {
	case done < 0 || total < 0:
		return -1
	case total == 0:
		return 100
	}
	return int(100 * min(done, total) / total)
}

func eventsOf(recent []*flotillav1.Event, before map[uint64]Event) map[uint64]Event {
	if len(recent) == 0 {
		return before
	}
	events := make(map[uint64]Event)
	for id, e := range before {
		events[id] = e
	}
	for _, e := range recent {
		events[e.Id] = Event{Time: unixMilli(e.Time), Kind: e.Kind, Subject: cut(e.Subject), Name: e.Name, Reason: cut(reasonOf(e)), User: cut(e.User), Decision: e.Decision}
	}
	return newest(events, eventsMax)
}

// newest keeps the highest IDs.
func newest[V any](all map[uint64]V, most int) map[uint64]V {
	if len(all) <= most {
		return all
	}
	ids := make([]uint64, 0, len(all))
	for id := range all {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	for _, id := range ids[:len(ids)-most] {
		delete(all, id)
	}
	return all
}

func cut(text string) string {
	if len(text) <= shownMax {
		return text
	}
	return strings.ToValidUTF8(text[:shownMax], "") + "..."
}

// unixMilli converts a time in RFC 3339; "" is 0.
func unixMilli(text string) int64 {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return 0
	}
	return t.UnixMilli()
}
