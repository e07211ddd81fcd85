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
	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	pollTimeout   = 2 * time.Second
	eventsTimeout = 500 * time.Millisecond
	// allEventsTimeout applies to the first request for events, and after a gap. Those can get a few thousand.
	allEventsTimeout = 1500 * time.Millisecond
	// outdatedAfter is how long a part that cannot be fetched again still counts as current, so that the page does not
	// flicker during an election.
	outdatedAfter = 5 * time.Second
	// Loads are requested less often, because they are ten-second averages and finding hot keys is expensive.
	loadsEvery = 3 * time.Second
	eventsMax  = 200
	// moveEventsMax limits the routine events of moves among those, so that a wave of moves does not hide its cause.
	moveEventsMax = 60
	movesMax      = 200
	// textBytesMax limits each free-form text of a move or an event, such as its reason.
	textBytesMax = 300
)

// observer builds States from the responses of the cluster. It is not safe for concurrent use.
type observer struct {
	options Options
	cluster Observer
	// These are the times at which each part was last fetched.
	statusAt, loadsAt, queueAt, eventsAt time.Time
	// queue is the last queue that was fetched, or nil.
	queue *flotillav1.ListCopiesResponse

	// These are the inputs of the previous State. Parts whose inputs have not changed are reused.
	shardMap   *shardmap.Map
	nodeStates map[uint64]string
	groups     []*flotillav1.GroupStatus
}

func newObserver(o Options) *observer {
	return &observer{options: o, cluster: o.NewObserver()}
}

// responses holds the results of one poll.
type responses struct {
	status *flotillav1.ClusterStatus
	health report.Health
	// err is the error of the status request.
	err error
	// hasLoads is true if the status includes loads.
	hasLoads bool
	events   []*flotillav1.Event
	// moves has all stored moves. It is nil if they were not fetched.
	moves []*flotillav1.Move
}

// poll returns the current state. Parts that cannot be fetched keep their values from the previous state.
func (o *observer) poll(ctx context.Context, previous *State) *State {
	now := time.Now()
	fetched := o.fetch(ctx, previous)
	s := new(*previous)
	s.NodeName, s.Version, s.Now = o.options.Name, o.options.Version, now.UnixMilli()
	s.Outdated = Outdated{Status: outdatedSince(o.statusAt, now), Queue: outdatedSince(o.queueAt, now), Events: outdatedSince(o.eventsAt, now)}
	if m := o.options.Map(); m != nil && m != o.shardMap {
		o.shardMap = m
		s.Shards = make(ShardTable, len(m.Shards))
		for i, a := range m.Shards {
			s.Shards[i] = uint64(a.Group)
		}
	}
	if fetched.err != nil {
		s.Health = unknownHealth(fetched.err)
		since := cmp.Or(s.Outdated.Status, o.statusAt.UnixMilli())
		s.Outdated = Outdated{Status: since, Queue: cmp.Or(s.Outdated.Queue, since), Events: cmp.Or(s.Outdated.Events, since)}
		return s
	}
	setDownSince(fetched.status, previous, now)
	s.Cluster = fetched.status.ClusterId
	s.Config = fetched.status.ConfigNum
	s.Nodes = nodesOf(fetched.status, previous.Nodes, now)
	s.Groups = o.groupsOf(fetched.status, previous.Groups)
	if fetched.hasLoads {
		s.Loads, s.Rates = loadsOf(fetched.status, previous.Loads), ratesOf(fetched.status, previous.Rates)
	}
	s.Moves = movesOf(fetched, previous.Moves)
	s.Queue = queueOf(o.queue, fetched.status)
	if s.Outdated.Queue == 0 {
		alignProgress(fetched.status, o.queue)
	}
	s.Events = eventsOf(fetched.events, previous.Events)
	s.History = historyOf(fetched.status.Requests, previous.History, now)
	s.Health = healthOf(fetched.status, fetched.health, now)
	return s
}

// outdatedSince returns a field of Outdated for a part that was last fetched at the given time.
func outdatedSince(fetchedAt, now time.Time) int64 {
	switch {
	case fetchedAt.IsZero():
		return Never
	case now.Sub(fetchedAt) >= outdatedAfter:
		return fetchedAt.UnixMilli()
	}
	return 0
}

// fetch requests the status, the events, the moves and the queue concurrently. If the config group does not respond, the result
// has no events and no moves.
func (o *observer) fetch(ctx context.Context, before *State) (fetched responses) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	var requests sync.WaitGroup
	requests.Go(func() {
		q := &flotillav1.GetStatusRequest{Loads: before.Loads == nil || time.Since(o.loadsAt) >= loadsEvery, RequestsAfterMs: historyFrom(before.History)}
		fetched.status, fetched.health, fetched.err = o.judge(ctx, q, before)
		if fetched.err != nil {
			return
		}
		o.statusAt = time.Now()
		if fetched.hasLoads = q.Loads; fetched.hasLoads {
			o.loadsAt = time.Now()
		}
	})
	requests.Go(func() {
		// Without a leader of the config group, these calls block until their deadline, so keep it short.
		timeout := eventsTimeout
		if outdatedSince(o.eventsAt, time.Now()) != 0 {
			timeout = allEventsTimeout
		}
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		last := uint64(0)
		for id := range before.Events {
			last = max(last, id)
		}
		events, err := o.options.Cluster.ListEvents(ctx, &flotillav1.ListEventsRequest{After: last})
		if err != nil {
			return
		}
		fetched.events, o.eventsAt = events.Events, time.Now()
		if len(before.Moves) > 0 && !anyRunning(before.Moves) && !slices.ContainsFunc(fetched.events, isAboutMove) {
			return
		}
		if moves, err := o.options.Cluster.ListMoves(ctx, &flotillav1.ListMovesRequest{Brief: true}); err == nil {
			fetched.moves = moves.Moves
		}
	})
	requests.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, eventsTimeout)
		defer cancel()
		if queue, err := o.options.Copies.ListCopies(ctx, &flotillav1.ListCopiesRequest{Forecast: true, Limit: copiesPerStageMax}); err == nil {
			o.queue, o.queueAt = queue, time.Now()
		}
	})
	requests.Wait()
	return fetched
}

// judge fetches and evaluates the status. It fetches it a second time if there is a new problem that may be
// transient.
func (o *observer) judge(ctx context.Context, q *flotillav1.GetStatusRequest, before *State) (*flotillav1.ClusterStatus, report.Health, error) {
	for first := true; ; first = false {
		s, err := o.cluster.GetStatus(ctx, q)
		if err != nil {
			return nil, report.Health{}, err
		}
		h := report.Judge(s, time.Now())
		isNewAndTransient := h.MayBeTransient() && before.Health.Level != string(report.Problem)
		mayBeTransient := hasLostNode(s, before) || isNewAndTransient
		if !first || !mayBeTransient || tick.Sleep(ctx, report.RecheckDelay) != nil {
			return s, h, nil
		}
	}
}

// hasLostNode reports whether a node that was up before is now down.
func hasLostNode(s *flotillav1.ClusterStatus, before *State) bool {
	return slices.ContainsFunc(s.Nodes, func(n *flotillav1.NodeStatus) bool {
		return n.Node.GetState() == "down" && before.Nodes[n.Node.GetId()].State == "up"
	})
}

func anyRunning(moves map[uint64]Move) bool {
	for _, m := range moves {
		if m.Ended == 0 {
			return true
		}
	}
	return false
}

func isAboutMove(e *flotillav1.Event) bool { return strings.Contains(e.Kind, "move") }

// setDownSince sets DownSinceMs for the nodes that the config group has not marked as down, if the page has seen them fail.
func setDownSince(s *flotillav1.ClusterStatus, before *State, now time.Time) {
	for _, n := range s.Nodes {
		switch previous, isKnown := before.Nodes[n.Node.GetId()]; {
		case n.Node.GetState() != "down" || n.DownSinceMs != 0 || !isKnown:
		case previous.State == "down":
			n.DownSinceMs = previous.DownSince
		default:
			n.DownSinceMs = now.UnixMilli()
		}
	}
}

func nodesOf(s *flotillav1.ClusterStatus, before map[uint64]Node, now time.Time) map[uint64]Node {
	nodes, hasUnknownSize := make(map[uint64]Node, len(s.Nodes)), report.NodesOfUnknownSize(s)
	for _, n := range s.Nodes {
		node, stored := n.GetNode(), int64(n.StoredBytes)
		if hasUnknownSize[node.GetId()] {
			stored = -1
		}
		nodes[node.GetId()] = Node{Name: node.GetName(), Zone: node.GetZone(), State: node.GetState(), DownSince: n.DownSinceMs, ReplacedAt: n.ReplacedAtMs,
			Addr: node.GetAddr(), Resp: node.GetRespAddr(), HTTP: node.GetHttpAddr(), Version: n.Version, Leaders: n.Leaders, Replicas: n.Replicas,
			Disk: Disk{Free: int64(n.DiskFree &^ (1<<20 - 1)), Total: int64(n.DiskTotal)}, Stored: stored,
			Usage: usageOf(n, before[node.GetId()].Usage, now), MaintenanceUntil: n.MaintenanceUntilMs}
	}
	return nodes
}

func usageOf(n *flotillav1.NodeStatus, before Usage, now time.Time) Usage {
	v := n.Vitals
	if v == nil {
		return Usage{}
	}
	u := Usage{CPU: smooth(before.CPU, uint64(100*v.BusyCores)), Cores: n.Cores, Memory: smooth(before.Memory, v.MemoryBytes),
		MemoryLimit: v.MemoryLimitBytes, Started: now.UnixMilli() - v.UptimeMs}
	if max(u.Started-before.Started, before.Started-u.Started) <= pollTimeout.Milliseconds() {
		// The node has not restarted. Only the delay of its report differs.
		u.Started = before.Started
	}
	return u
}

func (o *observer) groupsOf(s *flotillav1.ClusterStatus, before map[uint64]Group) map[uint64]Group {
	states := make(map[uint64]string, len(s.Nodes))
	for _, n := range s.Nodes {
		states[n.Node.GetId()] = n.Node.GetState()
	}
	previousStatuses := o.groups
	if !maps.Equal(states, o.nodeStates) {
		previousStatuses = nil
	}
	o.nodeStates = states
	o.groups = s.Groups
	if len(previousStatuses) > 0 && len(previousStatuses) == len(s.Groups) && &previousStatuses[0] == &s.Groups[0] {
		return before
	}
	groups := make(map[uint64]Group, len(s.Groups))
	lost := withoutQuorum(s)
	for i, g := range s.Groups {
		groupState, ok := before[g.Id]
		if !ok || i >= len(previousStatuses) || previousStatuses[i] != g {
			// Keep the previous value if it is equal, so that both states share its memory.
			if group := groupOf(g, states, !lost[g.Id]); !ok || !groupState.equal(group) {
				groupState = group
			}
		}
		groups[g.Id] = groupState
	}
	return groups
}

func groupOf(g *flotillav1.GroupStatus, states map[uint64]string, hasQuorum bool) Group {
	replicas := make([]Replica, 0, len(g.Replicas))
	for _, r := range g.Replicas {
		lag := roundLag(r.MatchLag)
		// The leader's figure for a node that is down is stale.
		if states[r.NodeId] == "down" {
			lag = -1
		}
		replicas = append(replicas, Replica{Node: r.NodeId, Role: r.Role, Lag: lag})
	}
	slices.SortFunc(replicas, func(a, b Replica) int { return cmp.Compare(a.Node, b.Node) })
	bytes := int64(-1)
	if g.Size != nil {
		bytes = int64(g.Size.Bytes)
	}
	return Group{Leader: g.LeaderNode, Quorum: hasQuorum, Shards: g.Shards, Bytes: bytes, Replicas: replicas,
		Empty: g.Shards == 0 && g.Id != configGroup}
}

func withoutQuorum(s *flotillav1.ClusterStatus) map[uint64]bool {
	lost := make(map[uint64]bool)
	for _, id := range report.GroupsWithoutQuorum(s) {
		lost[id] = true
	}
	return lost
}

// lagStep is the unit to which lags are rounded down. It is normal for a follower of a busy group to be up to that
// many entries behind.
const lagStep = 256

func roundLag(lag int64) int64 {
	if lag < 0 {
		return -1
	}
	return lag / lagStep * lagStep
}

func movesOf(fetched responses, before map[uint64]Move) map[uint64]Move {
	all := fetched.moves
	if all == nil && len(fetched.status.Moves) == 0 {
		return before
	}
	moves := make(map[uint64]Move)
	if all == nil {
		for id, m := range before {
			moves[id] = m
		}
	}
	// The status comes last, because it has more details of running moves.
	for _, m := range slices.Concat(all, fetched.status.Moves) {
		if moves[m.Id].Ended == 0 {
			moves[m.Id] = moveOf(m)
		}
	}
	return keepNewest(moves, movesMax)
}

func moveOf(m *flotillav1.Move) Move {
	move := Move{Shard: m.Shard, From: m.From, To: m.To, Phase: m.Phase, Percent: report.Percent(m.BytesDone, m.BytesTotal), Bytes: max(0, m.BytesTotal),
		Pause: m.PauseUs, Verified: m.Verified, Waiting: truncate(m.WaitingFor), Reason: truncate(m.Reason), Started: unixMilli(m.Started), Ended: unixMilli(m.Ended)}
	if m.Ended == "" && m.Begun == "" {
		// The move only waits for its turn.
		move.Phase = "planned"
		move.Waiting = ""
	}
	return move
}

func eventsOf(recent []*flotillav1.Event, before map[uint64]Event) map[uint64]Event {
	if len(recent) == 0 {
		return before
	}
	events, ofMoves := make(map[uint64]Event), make(map[uint64]Event)
	maps.Copy(events, before)
	for _, e := range recent {
		events[e.Id] = Event{Time: unixMilli(e.Time), Kind: e.Kind, Subject: truncate(e.Subject), Name: e.Name, Reason: truncate(reasonOf(e)), User: truncate(e.User), Decision: e.Decision}
	}
	for id, e := range events {
		if storedtext.IsRoutineMove(e.Kind) {
			ofMoves[id] = e
			delete(events, id)
		}
	}
	maps.Copy(events, keepNewest(ofMoves, moveEventsMax))
	return keepNewest(events, eventsMax)
}

// keepNewest deletes the entries with the lowest IDs, until the map has no more entries than the limit.
func keepNewest[V any](all map[uint64]V, limit int) map[uint64]V {
	if len(all) <= limit {
		return all
	}
	ids := make([]uint64, 0, len(all))
	for id := range all {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	for _, id := range ids[:len(ids)-limit] {
		delete(all, id)
	}
	return all
}

func truncate(text string) string {
	if len(text) <= textBytesMax {
		return text
	}
	return strings.ToValidUTF8(text[:textBytesMax], "") + "..."
}

// unixMilli parses a time in RFC 3339 format. It returns 0 for an empty or invalid time.
func unixMilli(text string) int64 {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return 0
	}
	return t.UnixMilli()
}
