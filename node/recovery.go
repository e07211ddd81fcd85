package node

import (
	"github.com/flotilla-kv/flotilla/node/internal/recovery"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Remains describes what is left of the config group in a stopped node's data dir.
type Remains struct {
	Name      string
	Node      raft.NodeID
	ClusterID string
	// Access has the users in the node's last shard map. Its Revision is the entry of the config group that changed
	// them last, which the node's own replica may lack.
	Access shardmap.Access
	// Level is the feature level in that map.
	Level uint32
	// Replica is the node's replica of the config group. If it is 0, there is none, and the fields
	// below are not set.
	Replica raft.ReplicaID
	// Last is the index of the last entry in the replica's log.
	Last raft.Index
	// LastTerm is the term of that entry.
	LastTerm raft.Term
	// Cut is true if the log has lost entries.
	Cut    bool
	Voters []raft.Member
	// State is the replica's state at its last flush. The next start applies the later entries of
	// the log.
	State *shardctrler.State
	// Follow is the text to pass to FollowConfig at the other nodes, so that they join the recovered cluster. It is set
	// only if the config group was recovered from this data dir.
	Follow string
	// Damaged is true if the replica's state is unreadable, or was found to differ from the other replicas.
	Damaged bool
	// Unreadable is true if the damage prevents reading the state. State is then empty.
	Unreadable bool
	// Replayable is true if the log begins with its first entry, so that the state can be computed again.
	Replayable bool
}

// InspectConfig reports what is left of the config group in a stopped node's data dir.
func InspectConfig(dataDir string) (*Remains, error) {
	env, err := newEnvironment()
	if err != nil {
		return nil, err
	}
	r, err := recovery.Inspect(env.disk(), dataDir)
	if r == nil {
		return nil, err
	}
	return &Remains{
		Name: r.Name, Node: r.Node, ClusterID: r.ClusterID, Access: r.Access, Level: r.Level, Follow: r.Follow,
		Replica: r.Replica, Last: r.Last, LastTerm: r.LastTerm, Cut: r.Cut, Voters: r.Voters, State: r.State,
		Damaged: r.Damaged, Unreadable: r.Unreadable, Replayable: r.Replayable,
	}, err
}

// RecoverConfig makes the replica in a stopped node's data dir the only member of the config group,
// in a new cluster. It returns the argument for FollowConfig at the other nodes. It refuses a replica whose
// state is damaged.
func RecoverConfig(dataDir string) (followArg string, err error) {
	return prepareRecovery(dataDir, false /* useDamaged */)
}

// RecoverDamagedConfig is like RecoverConfig, for a replica whose state is damaged. It
// computes the state from the log if the log is complete. Otherwise it keeps the state if it
// is readable, even though it may be wrong. An unreadable state is rebuilt from the node's
// shard map.
func RecoverDamagedConfig(dataDir string) (followArg string, err error) {
	return prepareRecovery(dataDir, true /* useDamaged */)
}

func prepareRecovery(dataDir string, useDamaged bool) (followArg string, err error) {
	env, err := newEnvironment()
	if err != nil {
		return "", err
	}
	return recovery.Recover(env.disk(), dataDir, useDamaged)
}

// FollowConfig moves a stopped node to the cluster in which the config group was recovered.
// The argument followArg is the result of RecoverConfig. The node must belong to the cluster from which the new
// one was recovered.
func FollowConfig(dataDir, followArg string) error { return followConfig(dataDir, followArg, false) }

// FollowConfigInstead is like FollowConfig, for a node at which RecoverConfig or
// FollowConfig was called by mistake. It gives up that other recovery, unless the node has
// taken part in the resulting cluster.
func FollowConfigInstead(dataDir, followArg string) error {
	return followConfig(dataDir, followArg, true /* abandonOther */)
}

func followConfig(dataDir, followArg string, abandonOther bool) error {
	env, err := newEnvironment()
	if err != nil {
		return err
	}
	return recovery.Follow(env.disk(), dataDir, followArg, abandonOther)
}
