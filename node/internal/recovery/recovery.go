package recovery

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/nodeinfo"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file recovers the config group (the Raft group that stores the shard map) offline, after it has permanently lost its
// majority. Recover prepares the one node that keeps its replica, Follow prepares the other nodes, and the first node calls
// Complete at its next start.

// Remains describes what is left of the config group in a stopped node's data dir. node.Remains explains the exported
// fields.
type Remains struct {
	Name       string
	Node       raft.NodeID
	ClusterID  string
	Replica    raft.ReplicaID
	Last       raft.Index
	LastTerm   raft.Term
	Cut        bool
	Voters     []raft.Member
	State      *shardctrler.State
	Follow     string
	Damaged    bool
	Unreadable bool
	Replayable bool
	Access     shardmap.Access
	Level      uint32

	// membership is the latest membership of the config group.
	membership raft.Membership
}

// Inspect reports what is left of the config group in a stopped node's data dir.
func Inspect(fs vfs.FS, dataDir string) (*Remains, error) {
	log, err := OpenStoppedLog(fs, dataDir)
	if err != nil {
		return nil, err
	}
	remains, err := inspect(fs, log, dataDir)
	return remains, errors.Join(err, log.Close())
}

// OpenStoppedLog opens the log of a node that is not running.
func OpenStoppedLog(fs vfs.FS, dataDir string) (*logstore.Store, error) {
	dir := filepath.Join(dataDir, datadir.LogDir)
	if _, err := os.Stat(dir); err != nil {
		return nil, fmt.Errorf("%s is not the data dir of a node: %w", dataDir, err)
	}
	if err := datadir.OfNode().Check(vfs.Default, dataDir); err != nil {
		return nil, err
	}
	log, err := logstore.Open(logstore.Options{
		Dir: dir, FS: fs, Logger: slog.New(slog.DiscardHandler), OnFatal: func(error) {},
		Applied: datadir.AppliedIndexReader(fs, dataDir),
	})
	if err != nil {
		return nil, datadir.WrapError(dataDir, err)
	}
	return log, nil
}

// openStoppedStates opens the state store of a node that is not running.
func openStoppedStates(fs vfs.FS, dataDir string, log *logstore.Store) (*statestore.Store, error) {
	return datadir.OpenStatesQuietly(fs, dataDir, func() []raft.ReplicaKey { return datadir.Replicas(log) })
}

func inspect(fs vfs.FS, log *logstore.Store, dataDir string) (*Remains, error) {
	identity, known := log.Identity()
	if !known || identity.Node == 0 {
		return nil, fmt.Errorf("the node in %s does not belong to a cluster", dataDir)
	}
	r := &Remains{Name: identity.Name, Node: identity.Node, ClusterID: identity.ClusterID, State: new(shardctrler.State)}
	if n := len(identity.Before); identity.Recovery != nil && n > 0 {
		r.Follow = identity.Before[n-1] + followSeparator + identity.ClusterID
	}
	if m, err := shardctrler.DecodeMap(identity.LastNodes); err == nil {
		r.Access, r.Level = m.Access, m.Level
	}
	key, exists := ConfigReplica(log)
	if !exists {
		return r, nil
	}
	state, err := log.Load(key)
	if err != nil {
		return r, err
	}
	r.Replica = key.Replica
	r.Last = state.Last
	r.Cut = state.Suspect
	r.Replayable = state.First <= 1
	r.LastTerm, err = log.Reader(key).Term(state.Last)
	if err != nil {
		return r, err
	}
	states, err := openStoppedStates(fs, dataDir, log)
	if err != nil {
		return r, err
	}
	return r, errors.Join(r.readState(states.Replica(key), state), states.Close())
}

// ConfigReplica returns the node's replica of the config group, if there is one.
func ConfigReplica(log *logstore.Store) (raft.ReplicaKey, bool) {
	records := log.Replicas()
	i := slices.IndexFunc(records, func(r logstore.Record) bool { return r.ID.Group == raft.ConfigGroup && !r.Lost })
	if i < 0 {
		return raft.ReplicaKey{}, false
	}
	return records[i].ID, true
}

// readState reads the replica's flushed state and finds its latest membership.
func (r *Remains) readState(replica *statestore.Replica, log logstore.State) error {
	machine := shardctrler.NewMachine()
	_, _, membership, err := replica.Applied()
	if err == nil {
		err = machine.Restored(replica)
	}
	if err != nil && (replica.Different() || replica.Contain(err)) {
		r.Unreadable = true
		err = nil
	}
	r.Damaged = replica.Damaged()
	r.State = machine.State()
	r.membership = membership
	for _, m := range log.Memberships {
		if m.Membership.Epoch >= r.membership.Epoch {
			r.membership = m.Membership
		}
	}
	r.Voters = r.membership.Voters
	return err
}

// Recover makes the replica in a stopped node's data dir the only member of the config group, in a new cluster. It returns
// the argument for Follow at the other nodes. It refuses a replica whose state is damaged, unless useDamaged is true.
func Recover(fs vfs.FS, dataDir string, useDamaged bool) (followArg string, err error) {
	log, err := OpenStoppedLog(fs, dataDir)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	r, err := inspect(fs, log, dataDir)
	if err != nil {
		return "", err
	}
	if r.Replica == 0 {
		return "", fmt.Errorf("node %s has no replica of the config group: use the data dir of a node that has one", r.Name)
	}
	if r.Damaged && !useDamaged {
		return "", fmt.Errorf("nothing was changed: the state of the config group on node %s is damaged. "+
			"Use another node, or add --use-damaged if none has a whole replica", r.Name)
	}
	identity, _ := log.Identity()
	if r.Damaged {
		if err := r.replaceState(fs, dataDir, log); err != nil {
			return "", fmt.Errorf("cannot replace the damaged state: %w", err)
		}
	}
	if identity.Recovery != nil && r.membership.Epoch < identity.Recovery.Epoch {
		return r.Follow, nil
	}
	highest := r.Replica
	for _, members := range [][]raft.Member{r.membership.Voters, r.membership.Outgoing, r.membership.Learners} {
		for _, m := range members {
			highest = max(highest, m.Replica)
		}
	}
	identity.Recovery = &nodeinfo.Recovery{Epoch: r.membership.Epoch + shardctrler.RecoverEpochs, Floor: max(highest, r.membership.Floor) + shardctrler.LostReplicas}
	newCluster := shardctrler.NewClusterID()
	return r.ClusterID + followSeparator + newCluster, moveToCluster(log, identity, newCluster)
}

// followSeparator separates the old cluster id from the new one in the argument of Follow.
const followSeparator = "/"

// Follow moves a stopped node to the cluster in which the config group was recovered. If abandonOther is true, it gives up
// another recovery, unless the node has taken part in the resulting cluster.
func Follow(fs vfs.FS, dataDir, followArg string, abandonOther bool) (err error) {
	oldCluster, newCluster, ok := strings.Cut(followArg, followSeparator)
	if !ok || oldCluster == "" || len(newCluster) != len(shardctrler.NewClusterID()) {
		return fmt.Errorf("%q is invalid: use the text that the recovery has printed", followArg)
	}
	log, err := OpenStoppedLog(fs, dataDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	identity, known := log.Identity()
	switch {
	case known && identity.ClusterID == newCluster:
		return nil
	case known && identity.ClusterID == oldCluster:
	case !canLeaveRecovery(fs, log, dataDir, oldCluster):
		return fmt.Errorf("the node in %s belongs to cluster %q, not %q: check --data-dir and --follow. If the node has run "+
			"after another recovery, it cannot follow this one. Keep its data, which may be the only copy",
			dataDir, identity.ClusterID, oldCluster)
	case !abandonOther:
		return fmt.Errorf("the node in %s is prepared for another recovery, as cluster %q. If that was a mistake, "+
			"add --instead, and use the same --follow on all nodes", dataDir, identity.ClusterID)
	default:
		identity.ClusterID = oldCluster
		identity.Before = identity.Before[:len(identity.Before)-1]
	}
	if key, exists := ConfigReplica(log); exists {
		// This replica may have entries that the recovered one does not have. They must not come
		// back.
		if err := log.Remove(key); err != nil {
			return err
		}
	}
	identity.Recovery = nil // This node may have begun its own recovery earlier.
	return moveToCluster(log, identity, newCluster)
}

// canLeaveRecovery reports whether a node was moved out of the cluster with the ID oldCluster,
// and has not taken part in its new cluster: it has neither received a shard map nor run a
// replica of the new config group.
func canLeaveRecovery(fs vfs.FS, log *logstore.Store, dataDir, oldCluster string) bool {
	identity, _ := log.Identity()
	if n := len(identity.Before); n == 0 || identity.Before[n-1] != oldCluster {
		return false
	}
	if m, err := shardctrler.DecodeMap(identity.LastNodes); err == nil && m.Revision != 0 {
		return false
	}
	r, err := inspect(fs, log, dataDir)
	if err != nil {
		return false
	}
	isOnlyPrepared := identity.Recovery != nil && r.membership.Epoch < identity.Recovery.Epoch
	return r.Replica == 0 || isOnlyPrepared
}

// moveToCluster stores an identity with a new cluster id. It keeps the shard map in the identity, because
// its addresses are still useful, but sets its revision to 0, so that any other map replaces it.
func moveToCluster(log *logstore.Store, identity logstore.Identity, cluster string) error {
	oldCluster := identity.ClusterID
	identity.Before = append(slices.Clone(identity.Before), oldCluster)
	identity.ClusterID = cluster
	if m, err := shardctrler.DecodeMap(identity.LastNodes); err == nil {
		if m.ClusterID == oldCluster && m.Revision == 0 {
			// The node has missed the whole time since an earlier recovery. The revision of its users is an index of another
			// log, and must not make them look newer.
			m.Access.Revision = min(m.Access.Revision, shardctrler.OldestUsersRevision)
		}
		m.ClusterID = cluster
		m.Revision = 0
		identity.LastNodes, err = shardctrler.EncodeMap(m)
		if err != nil {
			return err
		}
	}
	return log.SetIdentity(identity)
}

// Complete completes the recovery of the config group, if Recover has begun one in this
// data dir. If the recovered group has given the node a new replica since, the recovery is over.
func Complete(host *multiraft.Host, identity logstore.Identity) error {
	r := identity.Recovery
	st, isRunning := host.Status(raft.ConfigGroup)
	if r == nil || !isRunning || st.Key.Replica >= r.Floor || st.Membership.Epoch > r.Epoch {
		return nil
	}
	if err := host.Recover(st.Key, r.Epoch, r.Floor); err != nil {
		return fmt.Errorf("cannot recover the config group from this node: %w", err)
	}
	return nil
}
