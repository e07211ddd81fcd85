package recovery

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

// replaceState repairs the damaged replica of the config group in a stopped node, before Recover makes it the group's only
// member. A complete log is simply replayed. Otherwise it builds the new state in memory, and installs it like a snapshot,
// which is atomic and removes the replica's mark of damage.
func (r *Remains) replaceState(fs vfs.FS, dataDir string, log *logstore.Store) (err error) {
	states, err := openStoppedStates(fs, dataDir, log)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, states.Close()) }()
	key := raft.ReplicaKey{Group: raft.ConfigGroup, Replica: r.Replica}
	damaged, repaired := states.Replica(key), statestore.OpenModel(statestore.NewModel(), nil).Replica(key)
	if r.Replayable { // The next start computes the state from the log, exactly as new replicas will.
		return damaged.Destroy()
	}
	b := repaired.NewBatch()
	defer b.Close()
	if r.Unreadable {
		identity, _ := log.Identity()
		err = r.rebuildState(b, identity)
	} else {
		err = copyState(b, damaged)
	}
	if err != nil {
		return err
	}
	if err := b.Commit(); err != nil {
		return err
	}
	return installState(damaged, repaired)
}

// rebuildState derives a state from the node's shard map. That state replaces all entries of the log.
func (r *Remains) rebuildState(b *statestore.Batch, identity logstore.Identity) error {
	m, err := shardctrler.DecodeMap(identity.LastNodes)
	if err != nil {
		return fmt.Errorf("the node's shard map: %w", err)
	}
	if r.membership.Epoch == 0 { // The membership was stored only in the unreadable state.
		g, _ := m.Group(raft.ConfigGroup)
		r.membership = raft.Membership{Epoch: g.Epoch}
		for _, member := range g.Members {
			r.membership.Voters = append(r.membership.Voters, raft.Member{Replica: member.Replica, Node: member.Node})
		}
	}
	b.SetApplied(r.Last, r.LastTerm, r.membership)
	return shardctrler.RebuildState(b, m, r.Last)
}

func copyState(b *statestore.Batch, source *statestore.Replica) error {
	index, term, membership, err := source.Applied()
	if err != nil {
		return err
	}
	b.SetApplied(index, term, membership)
	it := source.NewIter(nil, nil)
	for ok := it.First(); ok; ok = it.Next() {
		b.Set(it.Key(), it.Value())
	}
	return it.Close()
}

func installState(target, source *statestore.Replica) (err error) {
	snapshot, err := source.Snapshot()
	if err != nil {
		return err
	}
	defer snapshot.Close()
	install := target.NewInstall(snapshot.Mark)
	defer func() { err = errors.Join(err, install.Abort()) }()
	for {
		chunk, err := snapshot.Next()
		if errors.Is(err, io.EOF) {
			return install.Finish()
		}
		if err != nil {
			return err
		}
		if err := install.Add(chunk); err != nil {
			return err
		}
	}
}
