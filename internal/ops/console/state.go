package console

import (
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

// State is the data that the page shows. Map keys are IDs, which JSON encodes as strings. Times are Unix milliseconds
// by this node's clock.
type State struct {
	// Cluster is the cluster's ID.
	Cluster string `json:"cluster"`
	// NodeName and Version are the name and the version of the node that serves the page.
	NodeName string `json:"via"`
	Version  string `json:"version"`
	Config   uint64 `json:"config"`
	// Now is sent along with any change, and at least every heartbeatEvery.
	Now int64 `json:"now"`
	// Outdated says which parts of the state the node could not fetch again.
	Outdated Outdated `json:"outdated"`

	Health Health `json:"health"`

	Nodes  map[uint64]Node  `json:"nodes"`
	Groups map[uint64]Group `json:"groups"`
	// Shards maps each shard to the group that serves it. There are up to 65,536 shards.
	Shards ShardTable `json:"shards"`
	// Loads has an entry for each shard that gets at least one request in two seconds.
	Loads map[uint64]Load `json:"loads"`
	// Rates has the requests per second of each group that is not idle.
	Rates map[uint64]float64 `json:"rates"`
	// Moves has the latest running and finished moves, at most 200.
	Moves map[uint64]Move `json:"moves"`
	Queue Queue           `json:"queue"`
	// Events has the latest decisions of the planner and commands of operators, at most 200.
	Events map[uint64]Event `json:"events"`
	// History has one sample for every ten seconds of the last hour, keyed by time.
	History map[int64]Sample `json:"history"`
}

// Outdated has the time from which each part of a State dates. The time is 0 if the part is current, and Never if it is
// unknown.
type Outdated struct {
	// Status covers the nodes, groups, shards, loads and the history.
	Status int64 `json:"status,omitempty"`
	Queue  int64 `json:"queue,omitempty"`
	// Events covers the events and the moves that have ended.
	Events int64 `json:"events,omitempty"`
}

// Never is the time of a part that was never fetched.
const Never = -1

// Health describes the cluster's health in words.
type Health struct {
	// Level is "ok", "warning" or "problem".
	Level    string    `json:"level"`
	Summary  string    `json:"summary"`
	Problems []Problem `json:"problems,omitempty"`
	// Verified says when all data was last checked for damage.
	Verified string `json:"verified,omitempty"`
	// Drains has lines about the nodes that are being drained, or are empty.
	Drains []string `json:"drains,omitempty"`
	// Progress is nil if nothing is being copied.
	Progress *Progress `json:"progress,omitempty"`
}

// Progress sums up all copies of shards and replicas.
type Progress struct {
	Text string `json:"text"`
	// Percent is -1 if it is unknown.
	Percent int `json:"percent"`
}

// Problem is a report.Concern, formatted for the page.
type Problem struct {
	Kind concern.Kind `json:"kind,omitempty"`
	// Level is "warning" or "problem".
	Level string `json:"level"`
	Text  string `json:"text"`
	// Command is the command to run next, such as "flotilla explain node 3".
	Command string `json:"command,omitempty"`
	// Node, Group and Move identify the subject of the problem. Each may be 0.
	Node  uint64 `json:"node,omitempty"`
	Group uint64 `json:"group,omitempty"`
	Move  uint64 `json:"move,omitempty"`
}

// Node is a node of the cluster.
type Node struct {
	Name string `json:"name"`
	Zone string `json:"zone,omitempty"`
	// State is "up", "down", "draining" or "removed".
	State string `json:"state"`
	// DownSince is the time since which the node has been down, or 0 if that is unknown.
	DownSince int64 `json:"silent,omitempty"`
	// ReplacedAt is when the node's replicas will be rebuilt elsewhere, or 0 if that is not planned.
	ReplacedAt int64 `json:"replaced,omitempty"`
	// MaintenanceUntil is when the node's maintenance ends, or 0 if it is not in maintenance.
	MaintenanceUntil int64 `json:"maintenance,omitempty"`
	// Addr, Resp and HTTP are the addresses of the gRPC, Redis and HTTP ports.
	Addr string `json:"addr"`
	Resp string `json:"resp"`
	HTTP string `json:"http"`
	// Version is omitted if it is unknown.
	Version string `json:"version,omitempty"`
	// Leaders and Replicas count the groups that the node leads and hosts. Each is -1 if unknown.
	Leaders  int64 `json:"leaders"`
	Replicas int64 `json:"replicas"`
	// Disk is omitted if it is unknown.
	Disk Disk `json:"disk,omitzero"`
	// Stored is the size of the node's replicas in bytes, or -1 if it is unknown.
	Stored int64 `json:"stored,omitempty"`
	// Usage is omitted if it is unknown.
	Usage Usage `json:"usage,omitzero"`
}

// Usage is the resource usage of a node's process.
type Usage struct {
	// CPU is in percent of one core.
	CPU   uint64 `json:"cpu"`
	Cores uint32 `json:"cores"`
	// Memory is the resident size in bytes, and MemoryLimit is the value of --memory.
	Memory      uint64 `json:"memory"`
	MemoryLimit uint64 `json:"memoryLimit"`
	Started     int64  `json:"started"`
}

// Disk is the file system with a node's data.
type Disk struct {
	// Free and Total are in bytes. Free is rounded down to whole MiB, so that it does not change with every write.
	Free  int64 `json:"free"`
	Total int64 `json:"total"`
}

// Group is a Raft group. Group 1 is the config group, which has no shards.
type Group struct {
	// Leader is the ID of the leader's node, or 0 if there is no leader.
	Leader uint64 `json:"leader"`
	// Quorum is true if a majority of the replicas is on nodes that are up.
	Quorum bool `json:"quorum"`
	// Shards is the number of shards that the group serves.
	Shards uint64 `json:"shards"`
	// Bytes is the size of one replica, or -1 if it is unknown.
	Bytes    int64     `json:"bytes"`
	Replicas []Replica `json:"replicas"`
	// Empty is true for a data group without shards, which no client needs.
	Empty bool `json:"empty"`
}

func (g Group) equal(o Group) bool {
	return g.Leader == o.Leader && g.Quorum == o.Quorum && g.Shards == o.Shards && g.Bytes == o.Bytes && slices.Equal(g.Replicas, o.Replicas)
}

// Replica is a member of a group.
type Replica struct {
	Node uint64 `json:"node"`
	// Role is "leader", "follower" or "learner".
	Role string `json:"role"`
	// Lag is how many entries the replica is behind the leader, or -1 if that is unknown. It is rounded, so that it
	// rarely changes.
	Lag int64 `json:"lag"`
}

// Load is the recent traffic of a shard per second; see the function smooth.
type Load struct {
	Reads  uint64 `json:"reads"`
	Writes uint64 `json:"writes"`
	Bytes  uint64 `json:"bytes"`
	// TimedUs is the measured processor time in microseconds; see package cost.
	TimedUs uint64   `json:"timed_us"`
	Keys    []HotKey `json:"keys,omitempty"`
}

func (l Load) equal(o Load) bool {
	return l.Reads == o.Reads && l.Writes == o.Writes && l.Bytes == o.Bytes && l.TimedUs == o.TimedUs && slices.Equal(l.Keys, o.Keys)
}

// HotKey is a key that gets a large share of a shard's requests.
type HotKey struct {
	// Name is quoted if it is not printable. It is omitted if the audience must not see key names.
	Name string `json:"name,omitempty"`
	// Database is the number of the Redis database.
	Database int `json:"database,omitempty"`
	// Share is the key's percentage of the shard's requests.
	Share int `json:"share"`
	// Type is the Redis type of the value.
	Type string `json:"type,omitempty"`
	// Size is the number of elements, or the length of a string in bytes.
	Size uint64 `json:"size,omitempty"`
}

// Move is a move of a shard from one group to another.
type Move struct {
	Shard uint64 `json:"shard"`
	From  uint64 `json:"from"`
	To    uint64 `json:"to"`
	// Phase is "planned", "importing", "catching-up", "handing-off", "verifying", "done", "cancelled" or "failed".
	Phase string `json:"phase"`
	// Percent is the part that has been copied, or -1 if that is unknown.
	Percent int `json:"percent"`
	// Bytes is the total size of the copy, or 0 if that is unknown.
	Bytes int64 `json:"bytes,omitempty"`
	// Pause is how long no group served the shard, in microseconds.
	Pause int64 `json:"pause,omitempty"`
	// Verified is true if both copies had the same digest.
	Verified bool `json:"verified"`
	// Waiting says what the move is waiting for.
	Waiting string `json:"waiting,omitempty"`
	Reason  string `json:"reason"`
	Started int64  `json:"started"`
	Ended   int64  `json:"ended,omitempty"`
}

// Event records a decision of the planner, an operator's order, or the result of either.
type Event struct {
	Time int64 `json:"time"`
	// Kind is the same as in the output of flotilla events.
	Kind string `json:"kind"`
	// Subject is a text such as "shard 7".
	Subject string `json:"subject"`
	// Name is the node's name if the subject is a node.
	Name   string `json:"name,omitempty"`
	Reason string `json:"reason"`
	// User is the user who gave the order.
	User string `json:"user,omitempty"`
	// Decision is the ID of the planner's decision. /console/why?decision=ID explains it.
	Decision uint64 `json:"decision,omitempty"`
}

// Sample summarizes ten seconds of client requests to all nodes. Its rates are per second.
type Sample struct {
	Reads  float64 `json:"reads,omitempty"`
	Writes float64 `json:"writes,omitempty"`
	// Others covers scripts, transactions, blocking commands and pub/sub.
	Others float64 `json:"others,omitempty"`
	Errors float64 `json:"errors,omitempty"`
	// Median and P99 are in microseconds. Blocking commands do not count.
	Median int64 `json:"median,omitempty"`
	P99    int64 `json:"p99,omitempty"`
}

// shownTo returns the state without key names, unless the audience may see them.
func (s *State) shownTo(viewers audience) *State {
	if viewers == withNames {
		return s
	}
	public := *s
	public.Health = s.Health.withoutEtcdNames()
	public.Loads = make(map[uint64]Load, len(s.Loads))
	for shard, l := range s.Loads {
		keys := slices.Clone(l.Keys)
		for i := range keys {
			keys[i].Name = ""
		}
		l.Keys = keys
		public.Loads[shard] = l
	}
	public.Events = maps.Clone(s.Events)
	for id, e := range public.Events {
		if storedtext.HasRules(e.Kind) {
			e.Reason = storedtext.HiddenRules
			public.Events[id] = e
		}
	}
	return &public
}
