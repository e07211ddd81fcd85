package rsm

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

// decidedMark is appended to the stamp in logstore.Identity.LastNodes once the directory has a decision (a recovery or a
// deletion of a group). A build that would ignore decisions, and let excluded replicas serve, refuses the longer field.
const decidedMark = "decided"

// identity detects a node that runs on the wrong data directory, or on an older copy of it, and so has forgotten its votes.
// It keeps the roster, the list of known nodes with their directory IDs, in the log store together with the votes. The
// directory also issues stamps: increasing numbers that other nodes remember, and that expose an older copy.
type identity struct {
	log *logstore.Store

	// mu guards the following fields. It is held until a change is durable, so that no other node can see it earlier.
	mu     diskLock
	roster roster
	// version grows whenever the roster gains a directory or an address.
	version uint64
	// unsaved is true if the roster has changes that need not be durable at once.
	unsaved bool
	// suspect is true if the directory has turned out to be an older copy. The process then no longer stores its gaps
	// (the ranges of stamps that it has skipped). It still reports them, so that nodes that have seen a later stamp
	// refuse it.
	suspect bool
	// hasDecision is true if the directory has decidedMark.
	hasDecision bool
}

// diskLock is a mutex that may be held while the disk hangs. Unlike sync.Mutex, it lets the virtual time of tests
// advance while a goroutine waits for it.
type diskLock chan struct{}

func (l diskLock) Lock()   { l <- struct{}{} }
func (l diskLock) Unlock() { <-l }

// wrongDirError is the reason why this host must stop, after another node has shown that its directory is wrong.
type wrongDirError struct{ error }

// errStarting defers admission while either node is still validating its directory.
var errStarting = errors.New("the node is starting, and asks the others whether its directory is the right one")

// nextStamp returns a stamp that is higher than the given one. It uses the current time if that is high enough, so that
// an older copy of a directory does not repeat a stamp.
func nextStamp(lastStamp uint64) uint64 {
	return max(lastStamp+1, uint64(max(0, time.Now().UnixNano())))
}

// claim checks that the log is this node's, and durably takes the next boot number. It returns the node's own record.
func (i *identity) claim(log *logstore.Store, o Options) (nodeRecord, error) {
	id, known := log.Identity()
	if !known {
		id = logstore.Identity{ClusterID: o.Cluster, Node: o.Self, RandomID: rand.Text(), LastNodes: make([]byte, 8)}
	}
	if id.ClusterID != o.Cluster || id.Node != o.Self {
		return nodeRecord{}, fmt.Errorf("%s belongs to node %d of cluster %q, not to node %d of cluster %q",
			o.Dir, id.Node, id.ClusterID, o.Self, o.Cluster)
	}
	i.hasDecision = len(id.LastNodes) > 8 && string(id.LastNodes[8:]) == decidedMark
	if len(id.LastNodes) != 8 && !i.hasDecision {
		return nodeRecord{}, fmt.Errorf("%s belongs to another kind of program", o.Dir)
	}
	r := roster{Self: o.Self, Nodes: make(map[raft.NodeID]nodeRecord)}
	if len(id.Roster) > 0 {
		if err := errors.Join(json.Unmarshal(id.Roster, &r), r.check()); err != nil {
			return nodeRecord{}, fmt.Errorf("%s is damaged: %w", o.Dir, err)
		}
	}
	r.drop(o.Banned)
	lastStamp := binary.BigEndian.Uint64(id.LastNodes)
	boot := nextStamp(lastStamp)
	r.Nodes[o.Self] = nodeRecord{Dir: id.RandomID, Addr: o.Addr, Boot: boot, Stamp: boot}
	r.Gaps = append(r.Gaps[max(0, len(r.Gaps)+1-gapsMax):], gap{After: lastStamp, Before: boot})
	if log.Cut() {
		r.Gaps = nil // The log store has made all replicas suspect already.
	}
	i.mu = make(diskLock, 1)
	i.log = log
	i.roster = r
	i.version = 1
	return r.ownRecord(), i.saveWith(id)
}

// saveWith adds the roster to the given identity, and stores that durably. The field LastNodes gets the latest stamp,
// from which the next start derives its boot number.
func (i *identity) saveWith(id logstore.Identity) (err error) {
	id.LastNodes = binary.BigEndian.AppendUint64(nil, i.roster.ownRecord().Stamp)
	if i.hasDecision {
		id.LastNodes = append(id.LastNodes, decidedMark...)
	}
	stored := i.roster
	if i.suspect {
		stored.Gaps = nil
	}
	id.Roster, err = json.Marshal(stored)
	if err != nil {
		return err
	}
	i.unsaved = false
	return i.log.SetIdentity(id)
}

// saveLocked makes the roster durable. If that fails, the log store ends the host.
func (i *identity) saveLocked() error {
	id, _ := i.log.Identity()
	return i.saveWith(id)
}

// markDecided durably adds decidedMark to the directory.
func (i *identity) markDecided() error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.hasDecision {
		return nil
	}
	i.hasDecision = true
	err := i.saveLocked()
	i.hasDecision = err == nil
	return err
}

// noteChangeLocked is called after a change of the roster. If hasNewInfo is true, the roster has gained a directory or
// an address, and is saved immediately. Otherwise the saving is left to the method flush.
func (i *identity) noteChangeLocked(hasNewInfo bool) error {
	if !hasNewInfo {
		i.unsaved = true
		return nil
	}
	i.version++
	return i.saveLocked()
}

// stampLocked durably takes a new stamp that is higher than minStamp.
func (i *identity) stampLocked(minStamp uint64) error {
	previous := i.roster.ownRecord()
	record := previous
	record.Stamp = nextStamp(max(record.Stamp, minStamp))
	i.roster.Nodes[i.roster.Self] = record
	err := i.saveLocked()
	if err != nil {
		i.roster.Nodes[i.roster.Self] = previous
	}
	return err
}

// flush saves the unsaved changes of the roster. If the node has made progress, it also takes a new stamp.
func (i *identity) flush(progressed bool) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	switch {
	case progressed:
		return i.stampLocked(0 /* minStamp */)
	case i.unsaved:
		return i.saveLocked()
	}
	return nil
}

// copyFor returns the roster and its version, for a greeting to the given node. If that node has seen this version
// already, the copy lists only that node and this one.
func (i *identity) copyFor(node raft.NodeID, seenVersion uint64) (roster, uint64) {
	i.mu.Lock()
	defer i.mu.Unlock()
	r := &i.roster
	if seenVersion == i.version {
		return roster{Self: r.Self, Nodes: map[raft.NodeID]nodeRecord{r.Self: r.ownRecord(), node: r.Nodes[node]}}, seenVersion
	}
	return roster{Self: r.Self, Nodes: maps.Clone(r.Nodes), Gaps: slices.Clone(r.Gaps)}, i.version
}

// mayHaveDir reports whether the roster has the given directory ID for a node, or no directory ID yet.
func (i *identity) mayHaveDir(node raft.NodeID, dir string) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	knownDir := i.roster.Nodes[node].Dir
	return knownDir == "" || knownDir == dir
}

// examine returns an error if another node's roster contradicts this one. Otherwise, if mayMerge is true, it merges the
// two, and reports whether that added a directory or an address.
func (i *identity) examine(other *roster, mayMerge bool) (hasNewInfo bool, err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	r := &i.roster
	if r.disagrees(other, r.Self) && r.isAlone() {
		return false, i.handleWrongDirLocked(other)
	}
	if err := r.conflict(other); err != nil {
		return false, err
	}
	switch {
	case r.hasSkipped(other), other.Nodes[r.Self].Stamp > r.ownRecord().Stamp:
		return false, i.handleOlderCopyLocked(other)
	case other.hasSkipped(r):
		return false, fmt.Errorf("node %d runs on an older copy of its directory", other.Self)
	case !mayMerge:
		return false, nil
	}
	hasNewInfo = r.merge(other)
	return hasNewInfo, i.noteChangeLocked(hasNewInfo)
}

// handleWrongDirLocked returns the error that stops a host whose node ID belongs to another directory. It stores the
// address of the node that revealed this, so that the next start asks that node before it serves.
func (i *identity) handleWrongDirLocked(other *roster) error {
	i.roster.put(other.Self, nodeRecord{Addr: other.ownRecord().Addr})
	reason := fmt.Errorf("node %d knows node %d with another directory: this one is new, or belongs to another cluster. "+
		"Put the right one back, or start with an empty directory and a new ID, add that ID to the groups, and remove the old one",
		other.Self, i.roster.Self)
	return wrongDirError{errors.Join(reason, i.saveLocked())}
}

// handleOlderCopyLocked returns the error that stops a host whose directory is an older copy. It marks all replicas as
// suspect, which makes a restart safe, and then advances the stamp, so that the next start is not refused.
func (i *identity) handleOlderCopyLocked(other *roster) error {
	reason := fmt.Errorf("the directory is an older copy: node %d has seen a later state of it. "+
		"Put the right one back, or start the node again: its replicas then vote when leaders have caught them up", other.Self)
	err := i.log.MarkSuspect()
	if err == nil {
		seenRecord := other.Nodes[i.roster.Self]
		i.suspect = true
		err = i.stampLocked(max(seenRecord.Boot, seenRecord.Stamp))
	}
	return wrongDirError{errors.Join(reason, err)}
}

// forgetAddr drops the address of a node that is gone.
func (i *identity) forgetAddr(node raft.NodeID) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if n, known := i.roster.Nodes[node]; known {
		n.Addr = ""
		i.roster.Nodes[node] = n
		i.unsaved = true
	}
}

// lacksAddrs reports whether the address of any node was forgotten.
func (i *identity) lacksAddrs() bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, n := range i.roster.Nodes {
		if n.Addr == "" {
			return true
		}
	}
	return false
}
