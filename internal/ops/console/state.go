package console

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/concern"
)

// State is what a page shows. Keys of maps are IDs, as text in JSON. Times are Unix milliseconds, by the node's clock.
type State struct {
	Cluster string `json:"cluster"` // ID
	Via     string `json:"via"`     // name of the node that serves the page
	Version string `json:"version"` // of that node
	Config  uint64 `json:"config"`
	Now     int64  `json:"now"` // changes only if something else does, or every 10 seconds

	Health Health `json:"health"`

	Nodes  map[uint64]Node  `json:"nodes"`
	Groups map[uint64]Group `json:"groups"`
	// Shards has the group that serves each shard. There are up to 65,536.
	Shards ShardTable `json:"shards"`
	// Loads has the shards with requests.
	Loads map[uint64]Load `json:"loads"`
	// Moves has moves under way, and the last ones that ended, at most 200.
	Moves map[uint64]Move `json:"moves"`
	// Events has the latest decisions and orders, at most 200.
	Events map[uint64]Event `json:"events"`
	// History has samples of the last hour, by their time: at most 360, one for every ten seconds.
	History map[int64]Sample `json:"history"`
}

// Health says in words how the cluster is.
type Health struct {
	Level    string    `json:"level"` // ok, warning or problem
	Summary  string    `json:"summary"`
	Problems []Problem `json:"problems,omitempty"`
	// Verified says when all data was last checked for damage. It is empty below feature level 5.
	Verified string `json:"verified,omitempty"`
	// Progress is nil if nothing is being copied.
	Progress *Progress `json:"progress,omitempty"`
}

// Progress sums up all copies of shards and replicas.
type Progress struct {
	Text    string `json:"text"`
	Percent int    `json:"percent"`
}

// Problem is something that an operator should know, the most urgent first.
type Problem struct {
	Kind    concern.Kind `json:"kind,omitempty"`
	Level   string       `json:"level"` // warning or problem
	Text    string       `json:"text"`
	Command string       `json:"command,omitempty"` // that helps, such as "flotilla explain node 3"
	Node    uint64       `json:"node,omitempty"`    // that it is about, if any
	Group   uint64       `json:"group,omitempty"`   // likewise
	Move    uint64       `json:"move,omitempty"`    // likewise
}

// Node is a node of the cluster.
type Node struct {
	Name     string `json:"name"`
	Zone     string `json:"zone,omitempty"`
	State    string `json:"state"`              // up, down, draining, drained or removed
	Silent   int64  `json:"silent,omitempty"`   // since when it does not answer
	Replaced int64  `json:"replaced,omitempty"` // when its replicas will be made anew on other nodes, if that is planned
	Addr     string `json:"addr"`               // for "flotilla --server"
	Resp     string `json:"resp"`               // for Redis clients
	HTTP     string `json:"http"`               // of its own page
	Version  string `json:"version,omitempty"`  // missing if unknown
	Leaders  int64  `json:"leaders"`            // groups that it leads; -1: unknown
	Replicas int64  `json:"replicas"`           // -1: unknown
	Disk     Disk   `json:"disk,omitzero"`      // missing if unknown
	Stored   int64  `json:"stored,omitempty"`   // bytes of its replicas, with two significant digits
	Usage    Usage  `json:"usage,omitzero"`     // missing if unknown
}

// Usage is what the process of a node uses.
type Usage struct {
	// CPU is in percent of one core.
	CPU   uint64 `json:"cpu"`
	Cores uint32 `json:"cores"`
	// Memory is the resident bytes, and MemoryLimit is the node's --memory.
	Memory      uint64 `json:"memory"`
	MemoryLimit uint64 `json:"memoryLimit"`
	Started     int64  `json:"started"`
}

// Disk is the file system with a node's data.
type Disk struct {
	Free  int64 `json:"free"` // bytes
	Total int64 `json:"total"`
}

// Group is a Raft group. Group 1 is the config group, which has no shards.
type Group struct {
	Leader   uint64    `json:"leader"`          // node; 0: none
	Quorum   bool      `json:"quorum"`          // a majority of its replicas is on nodes that answer
	Shards   uint64    `json:"shards"`          // how many it serves
	Bytes    int64     `json:"bytes,omitempty"` // of one replica, with two significant digits
	Replicas []Replica `json:"replicas"`
	// Empty is true if a group for data has no shards, so that no client needs it.
	Empty bool `json:"empty"`
}

func (g Group) equal(o Group) bool {
	return g.Leader == o.Leader && g.Quorum == o.Quorum && g.Shards == o.Shards && g.Bytes == o.Bytes && slices.Equal(g.Replicas, o.Replicas)
}

// Replica is a member of a group.
type Replica struct {
	Node uint64 `json:"node"`
	Role string `json:"role"` // leader, follower or learner
	// Lag is how many entries it is behind the leader, rounded so that it changes seldom; -1: unknown.
	Lag int64 `json:"lag"`
}

// Load is what the requests for a shard cost lately, with two significant digits.
type Load struct {
	Reads  uint64   `json:"reads"`  // a second
	Writes uint64   `json:"writes"` // a second
	Bytes  uint64   `json:"bytes"`  // a second
	Keys   []HotKey `json:"keys,omitempty"`
}

func (l Load) equal(o Load) bool {
	return l.Reads == o.Reads && l.Writes == o.Writes && l.Bytes == o.Bytes && slices.Equal(l.Keys, o.Keys)
}

// HotKey is a key that has a large part of a shard's requests. Its name is missing if the page may not show it.
type HotKey struct {
	Name     string `json:"name,omitempty"`     // quoted like a string of Go if it is not printable
	Database int    `json:"database,omitempty"` // of Redis clients
	Share    int    `json:"share"`              // percent of the shard's requests
	Type     string `json:"type,omitempty"`     // of its value, as Redis names it
	Size     uint64 `json:"size,omitempty"`     // elements, or bytes of a string
}

// Move is a move of a shard from one group to another.
type Move struct {
	Shard    uint64 `json:"shard"`
	From     uint64 `json:"from"`
	To       uint64 `json:"to"`
	Phase    string `json:"phase"`             // planned, importing, catching-up, handing-off, verifying, done, cancelled or failed
	Percent  int    `json:"percent"`           // copied; -1: unknown
	Bytes    int64  `json:"bytes,omitempty"`   // that have to be copied, if known
	Pause    int64  `json:"pause,omitempty"`   // how long no group served the shard, in microseconds
	Verified bool   `json:"verified"`          // both copies had the same digest
	Waiting  string `json:"waiting,omitempty"` // for what
	Reason   string `json:"reason"`
	Started  int64  `json:"started"`
	Ended    int64  `json:"ended,omitempty"`
}

// Event is a decision of the planner, an order of an operator, or what came of one.
type Event struct {
	Time     int64  `json:"time"`
	Kind     string `json:"kind"`           // as "flotilla events" prints it
	Subject  string `json:"subject"`        // such as "shard 7"
	Name     string `json:"name,omitempty"` // of the node that is the subject, if it is one
	Reason   string `json:"reason"`
	User     string `json:"user,omitempty"`     // who gave the order
	Decision uint64 `json:"decision,omitempty"` // for /console/why?decision=
}

// Sample sums up the clients' requests to all nodes in ten seconds. Fields that are 0 are missing.
type Sample struct {
	Reads  float64 `json:"reads,omitempty"`  // a second
	Writes float64 `json:"writes,omitempty"` // a second
	Others float64 `json:"others,omitempty"` // a second: scripts, transactions, blocking commands, messages
	Errors float64 `json:"errors,omitempty"` // a second
	// Median and P99 are in microseconds. Blocking commands do not count.
	Median int64 `json:"median,omitempty"`
	P99    int64 `json:"p99,omitempty"`
}

// shownTo returns the state without what an audience may not see.
func (s *State) shownTo(who audience) *State {
	if who == withNames {
		return s
	}
	public := *s
	public.Loads = make(map[uint64]Load, len(s.Loads))
	for shard, l := range s.Loads {
		keys := slices.Clone(l.Keys)
		for i := range keys {
			keys[i].Name = ""
		}
		l.Keys = keys
		public.Loads[shard] = l
	}
	return &public
}
