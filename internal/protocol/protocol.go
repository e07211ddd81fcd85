package protocol

import (
	"fmt"
	"maps"
	"sync"
)

// These are the feature levels. Each includes the lower ones. docs/internals/terms.md explains the words.
const (
	// Level1 has keys with strings, transactions in one shard, and moves of shards.
	Level1 = 1
	// Level2 brings
	//   - transactions on several shards
	//   - Redis commands that run at the leader, and so collections, scripts and databases
	//   - backups
	//   - clocks that may be wrong: the time of a group can step back, and such a step ends no session
	Level2 = 2
	// Level3 brings
	//   - requests and strings that are too large for one log entry, and one request for a pipeline's commands
	//     to a group (spread requests)
	//   - fields of hashes that expire, stored replies of ONCE, and watches that report only the names of keys
	//   - users, and their names in events
	Level3 = 3
	// Level4 brings
	//   - settings of the cluster, and stored responses to administrative commands
	//   - scans of several shards in one request
	//   - compacted sessions
	//   - small commands that share a request (frames), and batches of Redis commands that name the state that
	//     they have read (a basis)
	//   - no cleanup marker (see keyname.Remnant) for a large value that is deleted or replaced and has no stored page
	//   - a planner that takes sizes in bytes into account, and decides the number of groups
	//   - FLUSHALL and FLUSHDB that spare virtual etcds
	//   - groups that are closed as a standby, or for an import or a freeze
	Level4 = 4
	// Level5 brings
	//   - frozen groups that remember that their cluster was replaced
	//   - standbys that know their source and how complete they are
	//   - shortcuts in the index of virtual etcds, and etcd transactions that put a key and also delete it with an open-ended range
	//   - failures of nodes, and probation
	//   - the setting verify-every, and the records of checks and findings in the config group
	//   - a planner that takes missing zones, restarts and fractions of cores into account, and may
	//     give each shard a group of its own
	//   - moves that compare the replicas of their source
	//   - restores that overwrite no keys, reuse no versions, and cannot be abandoned once complete
	//   - damaged replicas that repair themselves
	Level5 = 5
	// Level6 brings
	//   - the name of the cluster
	//   - orders for many shards or nodes and for single replicas, and drains whose end also ends their copies
	//   - held copies, orders that pause and cancel all copies, and cancelled moves that the planner does not repeat
	//   - a replica of each group in the zone for leaders
	//   - one order that remakes many shards, and reports of groups that cannot undo such an order
	//   - new clusters whose shards are ranges of Redis Cluster's slots
	//   - one queue for all copies of shards and replicas, from which the planner begins and holds them as the pace allows
	//   - scans in descending order, counts that say which shards have keys, and requests for merged pages
	//   - moves that hash with XXH3, let the digests of the source's replicas vote, and fetch their shard only once
	//   - keys that end with their owner
	//   - Redis commands that undo their request after an error or an unexpected reply, and dry runs of commands
	Level6 = 6
	// Level7 brings
	//   - a separate expiry index for locks, owners and virtual etcds
	//   - SET in frames of programs
	//   - restores that insert missing keys, and stage their pages
	//   - moves that give way to large clears
	//   - the maintenance of nodes
	//   - pins that come back if an order is undone, and interrupted moves that a newer order supersedes
	//   - a record of how long nodes may still be getting their first zones
	//   - results from the Prepare of a transaction, and groups that offer to decide the transactions on their hot keys
	//   - a planner that acts on load, but only near a limit
	//   - a connection for large log entries
	//   - compressed messages between zones
	//   - events for clears, the hosts of orders, and separate limits for the events of people
	//   - limits of users
	Level7 = 7
	// Level8 brings
	//   - refusals of a restore that say what a group without visible keys still has
	//   - versions that never repeat after a recovery
	//   - the warning that a cluster lacks the rights of the one whose keys it has
	//   - cursors of SCAN that hold their shard, short cursors of collections, and SCAN that takes steps in scripts
	//   - scripts that are tried as reads
	//   - sets of integers in ascending order
	//   - the setting notify-keyspace-events, and notifications of writes
	//   - virtual etcds that compact themselves, or have another limit on the operations of a transaction
	//   - groups of ten members, so that one of nine replicas can be replaced
	//   - new nodes that take the name of a lost node
	//   - orders that cancel the moves and new replicas that they overrule
	//   - relief of a hot group or node while other shards move
	//   - the setting copy-min-rate
	Level8 = 8
	// Level9 brings
	//   - transactions that change nothing if one of their operations fails
	//   - views, and reads of many keys that see one moment, and transactions that compare ranges
	//   - shared transactions, whose locks do not exclude each other
	//   - fewer groups, whose number changes rarely
	//   - virtual etcds that no write or clear of a client can change
	//   - writes that take a hash for absent if all its fields have expired
	//   - the names of the nodes' certificates, and rights that are enforced with TLS
	//   - the deleted users of the cluster that a restored cluster or a standby succeeds
	//   - the password of the user default at the gRPC port without TLS
	//   - backup locations that the config group remembers
	//   - newer users that nodes bring into a recovered config group
	//   - the quarantine of a moved shard that differs from its old copies
	//   - events of moves that do not push out the cluster's other events
	Level9 = 9
)

const (
	// Highest is the level of this release.
	Highest = highest
	// Serving is the lowest level at which a cluster or a group serves. One that is below it raises itself first.
	Serving = Level8
	// Lowest is the lowest level whose files open and whose entries are applied. It must never rise: all directories of
	// package rsm have it, and the log of each group begins with it.
	Lowest = Level1
)

// CheckServing returns an error if a cluster at this level does not serve the clients and commands of this build yet.
func CheckServing(level uint32) error {
	if level >= Serving {
		return nil
	}
	return fmt.Errorf("the cluster has feature level %d, and this release needs level %d. Use the cluster's own release, "+
		"or upgrade the cluster: flotilla upgrade status says how", max(Lowest, level), Serving)
}

// releases maps each level to the first release that supports it.
var releases = map[uint32]string{Level1: "0.1.0", Level2: "0.2.0", Level3: "0.3.0", Level4: "0.4.0", Level5: "0.5.0", Level6: "0.6.0", Level7: "0.7.0", Level8: "0.8.0", Level9: "0.9.0"}

// Release returns the first release that supports a level, or "" if this build does not
// know the level.
func Release(level uint32) string { return releases[level] }

// Range has the highest feature level that a node supports (Current), and the level that it is prepared for (Oldest).
// The names are from release 0.1.0, which calls them its protocol and the oldest protocol that it understands.
type Range struct{ Current, Oldest uint32 }

// OwnRange returns the range of this build on a node that is not prepared for a higher level.
func OwnRange() Range {
	if requiresNextLevel {
		return Range{Current: Highest + 1, Oldest: Highest + 1}
	}
	return Range{Current: Highest, Oldest: Lowest}
}

// ReportedRange returns the range of another node from the numbers in its message. A field that is not set
// stands for level 1.
func ReportedRange(current, oldest uint32) Range {
	return Range{Current: max(1, current), Oldest: max(1, oldest)}
}

// Node is a node with its range. The name is for messages.
type Node struct {
	Name string
	Range
}

// MismatchError means that the newer of two nodes is prepared for a level that the older one does
// not support. Its text is the same on both nodes.
type MismatchError struct{ Older, Newer Node }

// Error says which node to upgrade, and to which release.
func (e *MismatchError) Error() string {
	text := fmt.Sprintf("%s supports feature levels up to %d, but %s requires level %d: upgrade %s first",
		e.Older.Name, e.Older.Current, e.Newer.Name, e.Newer.Oldest, e.Older.Name)
	if release := Release(e.Newer.Oldest); release != "" {
		text += ", to release " + release + " or a later one"
	}
	return text
}

// Check returns a *MismatchError unless each node supports the level that the other is prepared for.
func Check(a, b Node) error {
	switch {
	case a.Current < b.Oldest:
		return &MismatchError{Older: a, Newer: b}
	case b.Current < a.Oldest:
		return &MismatchError{Older: b, Newer: a}
	}
	return nil
}

// refusalsMax limits how many refusals are remembered, because the refused nodes choose their
// names. Beyond it all are forgotten, and each node that still tries is logged once more.
const refusalsMax = 1024

// Refusals remembers which nodes were refused and why. A refused node tries again each
// second, but should be logged only once. The zero value is ready to use. It is safe for
// concurrent use.
type Refusals struct {
	mu     sync.Mutex
	logged map[refusal]bool
}

type refusal struct{ node, reason string }

// Record records a refusal and reports whether it is new.
func (r *Refusals) Record(node, reason string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.logged[refusal{node, reason}] {
		return false
	}
	if r.logged == nil || len(r.logged) >= refusalsMax {
		r.logged = make(map[refusal]bool)
	}
	r.logged[refusal{node, reason}] = true
	return true
}

// Forget must be called when a node was accepted. A later refusal is then new again.
func (r *Refusals) Forget(node string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.logged, func(entry refusal, _ bool) bool { return entry.node == node })
}

// DamagedPrefix is the prefix of the message of an UNAVAILABLE response if the request needs data
// that the replica has lost.
const DamagedPrefix = "data is damaged: "

// TimedOut is the message of a response if the request's time has run out at the node for no known reason.
const TimedOut = "no answer in time"
