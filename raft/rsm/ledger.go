package rsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/storage/datadir"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/raft"
)

// The ledger is a node's permanent file of decisions. A decision records that a group was deleted, or recovered from a
// single replica after losing its majority. Nodes forward decisions to each other, so that replicas which no longer get the
// group's log still learn that they must stop serving. The package comment shows the format.
const (
	ledgerVersion = 1
	decisionBytes = 32
)

// groupName tells apart groups that have the same id and different founders.
type groupName struct {
	id           raft.GroupID
	foundersHash uint32
}

func (g *Group) name() groupName { return groupName{g.id, g.founders.hash} }

func nameOf(key raft.ReplicaKey) groupName {
	return groupName{key.Group, uint32(key.Replica>>hashShift) & hashMask}
}

// decision is a recovery or a deletion of a group.
type decision struct {
	group groupName
	// floor is the raft.Membership.Floor that the recovery sets, or that was current at the deletion. Replicas with
	// lower IDs are excluded from the group, except for the survivor.
	floor raft.ReplicaID
	// survivor is the replica from which the group is recovered. It is 0 in a deletion.
	survivor raft.ReplicaID
	// earlierRecoveries counts the recoveries of the group that the survivor knew of.
	earlierRecoveries uint32
}

func encodeDecisions(decisions []decision) []byte {
	b := []byte{ledgerVersion}
	for _, d := range decisions {
		b = binary.BigEndian.AppendUint64(b, uint64(d.group.id))
		b = binary.BigEndian.AppendUint32(b, d.group.foundersHash)
		b = binary.BigEndian.AppendUint64(b, uint64(d.floor))
		b = binary.BigEndian.AppendUint64(b, uint64(d.survivor))
		b = binary.BigEndian.AppendUint32(b, d.earlierRecoveries)
	}
	return appendChecksum(b)
}

func decodeDecisions(b []byte) (decisions []decision, err error) {
	b, intact := cutChecksum(b)
	switch {
	case intact && len(b) > 0 && b[0] > ledgerVersion:
		return nil, fmt.Errorf("the list of decisions was %w: it has version %d", raft.ErrNewerVersion, b[0])
	case !intact || len(b)%decisionBytes != 1:
		return nil, errors.New("the list of decisions is damaged: copy the file from another node")
	}
	for d := range slices.Chunk(b[1:], decisionBytes) {
		decisions = append(decisions, decision{
			group:             groupName{raft.GroupID(binary.BigEndian.Uint64(d)), binary.BigEndian.Uint32(d[8:])},
			floor:             raft.ReplicaID(binary.BigEndian.Uint64(d[12:])),
			survivor:          raft.ReplicaID(binary.BigEndian.Uint64(d[20:])),
			earlierRecoveries: binary.BigEndian.Uint32(d[28:]),
		})
	}
	return decisions, nil
}

// fate is the state of a group according to its decisions. It is zero if the group was never recovered or deleted.
type fate struct {
	recoveries uint32
	// latest is the recovery with the highest floor.
	latest decision
	// isSplit is true if the latest recovery did not know of all others, so that there are two histories.
	isSplit bool
	// isDeleted is true if the group was deleted. A deletion by replicas that a recovery has excluded does not count.
	isDeleted bool
}

func fateOf(decisions []decision) (f fate) {
	for _, d := range decisions {
		if d.survivor == 0 {
			continue
		}
		f.recoveries++
		if d.floor > f.latest.floor {
			f.latest = d
		}
	}
	f.isSplit = f.recoveries > f.latest.earlierRecoveries+1
	f.isDeleted = !f.isSplit && slices.ContainsFunc(decisions, func(d decision) bool {
		return d.survivor == 0 && d.floor == f.latest.floor
	})
	return f
}

// ledger has all decisions that this node knows of. They are durable before they are visible.
type ledger struct {
	fs       vfs.FS
	path     string
	identity *identity
	// grown fires when decisions are added.
	grown event

	// writing is held while the file is replaced. The goroutine that holds it may read the fields below without locking
	// mu.
	writing sync.Mutex

	// mu guards the following fields.
	mu sync.RWMutex
	// decisions is append-only. Nodes forward it in order, so each decision follows those that its author knew of.
	decisions []decision
	byGroup   map[groupName][]decision
	// names maps each group ID to the keys of byGroup that have this ID.
	names map[raft.GroupID][]groupName
}

// open reads the file, which exists only after the first decision.
func (l *ledger) open(fs vfs.FS, dir string, identity *identity) error {
	l.identity = identity
	l.fs = fs
	l.path = fs.PathJoin(dir, datadir.DecisionsFile)
	l.byGroup = make(map[groupName][]decision)
	l.names = make(map[raft.GroupID][]groupName)
	f, err := fs.Open(l.path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	b, err := io.ReadAll(f)
	if err != nil {
		return err
	}
	decisions, err := decodeDecisions(b)
	if err != nil {
		return fmt.Errorf("%s: %w", l.path, err)
	}
	l.publish(decisions)
	return identity.markDecided() // The file may have been copied from another node.
}

// add stores those of the decisions that are new.
func (l *ledger) add(decisions ...decision) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	added := slices.DeleteFunc(slices.Clone(decisions), func(d decision) bool {
		return slices.Contains(l.byGroup[d.group], d)
	})
	if len(added) == 0 {
		return nil
	}
	if err := l.identity.markDecided(); err != nil {
		return err
	}
	if err := disk.WriteFile(l.fs, l.path, encodeDecisions(slices.Concat(l.decisions, added))); err != nil {
		return err
	}
	l.publish(added)
	l.grown.fire()
	return nil
}

func (l *ledger) publish(decisions []decision) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.decisions = append(l.decisions, decisions...)
	for _, d := range decisions {
		if l.byGroup[d.group] == nil {
			l.names[d.group.id] = append(l.names[d.group.id], d.group)
		}
		l.byGroup[d.group] = append(l.byGroup[d.group], d)
	}
}

// decisionsAfter returns the decisions after the first n, and a channel that is closed when there may be more.
func (l *ledger) decisionsAfter(n int) ([]decision, <-chan struct{}) {
	ledgerGrown := l.grown.next()
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.decisions[n:], ledgerGrown
}

func (l *ledger) fate(group groupName) fate {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return fateOf(l.byGroup[group])
}

// hasDeleted reports whether a group with this id was deleted, whatever its founders were.
func (l *ledger) hasDeleted(id raft.GroupID) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return slices.ContainsFunc(l.names[id], func(group groupName) bool { return fateOf(l.byGroup[group]).isDeleted })
}
