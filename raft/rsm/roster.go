package rsm

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// rosterMax limits the nodes in a roster. At the limit, a newly admitted node replaces one that is gone.
	rosterMax = 2 * peersMax
	// gapsMax limits the stored gaps, and thus for how many restarts an older copy of a directory can be detected.
	gapsMax = 64
)

// roster is a node's list of the known nodes of its cluster. Nodes compare rosters when they connect, to detect a data
// directory that was replaced, or restored from an older copy. For the latter, each directory issues increasing numbers,
// called stamps, which other nodes remember. A roster is stored and sent as JSON. Its methods do no I/O.
type roster struct {
	Self raft.NodeID
	// Nodes includes Self.
	Nodes map[raft.NodeID]nodeRecord
	// Gaps has one element for each recent start, the oldest first.
	Gaps []gap `json:",omitempty"`
}

// nodeRecord describes one node.
type nodeRecord struct {
	// Dir is the random ID of the node's directory. Once it is set, it never changes.
	Dir string `json:",omitempty"`
	// Addr is empty if the node has been unreachable for a long time.
	Addr string `json:",omitempty"`
	// Boot is the boot number of the node's latest process, which is the first stamp that this process has issued.
	Boot uint64 `json:",omitempty"`
	// Stamp is the latest stamp received directly from the node.
	Stamp uint64 `json:",omitempty"`
}

// gap lies between the last stamp of a process and the first of the next. The directory has issued no stamp in between.
type gap struct{ After, Before uint64 }

func (r *roster) ownRecord() nodeRecord { return r.Nodes[r.Self] }

// check returns an error if the roster is malformed.
func (r *roster) check() error {
	if record := r.ownRecord(); record.Dir == "" || record.Boot == 0 || len(r.Nodes) > rosterMax || len(r.Gaps) > gapsMax {
		return errors.New("the list of nodes is incomplete or too long")
	}
	for node, record := range r.Nodes {
		if err := record.check(node); err != nil {
			return err
		}
	}
	return nil
}

func (n nodeRecord) check(node raft.NodeID) error {
	if checkNode(node) != nil || max(len(n.Dir), len(n.Addr)) > addrBytesMax || max(n.Boot, n.Stamp) >= 1<<63 {
		return fmt.Errorf("the record of node %d is invalid", node)
	}
	return nil
}

// isAlone reports whether this node's own directory is the only one in the roster.
func (r *roster) isAlone() bool {
	for node, record := range r.Nodes {
		if node != r.Self && record.Dir != "" {
			return false
		}
	}
	return true
}

// disagrees reports whether two rosters know a node with different directories.
func (r *roster) disagrees(other *roster, node raft.NodeID) bool {
	ourDir, theirDir := r.Nodes[node].Dir, other.Nodes[node].Dir
	return ourDir != "" && theirDir != "" && ourDir != theirDir
}

// conflict returns an error if two rosters cannot belong to one cluster.
func (r *roster) conflict(other *roster) error {
	disputedNodes := slices.DeleteFunc(slices.Sorted(maps.Keys(other.Nodes)), func(node raft.NodeID) bool {
		return !r.disagrees(other, node)
	})
	if len(disputedNodes) == 0 {
		return nil
	}
	remedy := fmt.Sprintf("If both belong to one cluster, put %v into option Banned at all nodes, "+
		"as docs/reference/raft-faults.md describes", disputedNodes)
	if r.disagrees(other, r.Self) || r.disagrees(other, other.Self) {
		remedy = "Stop the one that is wrong. It can come back with an empty directory and a new ID"
	}
	return fmt.Errorf("nodes %d and %d belong to different clusters, or a node has lost its data: "+
		"they know the nodes %v with different directories. %s", r.Self, other.Self, disputedNodes, remedy)
}

// drop deletes the records of some nodes.
func (r *roster) drop(nodes []raft.NodeID) {
	for _, node := range nodes {
		delete(r.Nodes, node)
	}
}

// hasSkipped reports whether the other roster has a stamp of this node that this directory never issued. The directory
// is then an older copy.
func (r *roster) hasSkipped(other *roster) bool {
	seenRecord := other.Nodes[r.Self]
	if seenRecord.Dir != r.ownRecord().Dir {
		return false
	}
	return seenRecord.Boot > r.ownRecord().Boot || slices.ContainsFunc(r.Gaps, func(g gap) bool {
		return g.contains(seenRecord.Boot) || g.contains(seenRecord.Stamp)
	})
}

func (g gap) contains(stamp uint64) bool { return g.After < stamp && stamp < g.Before }

// merge adds what an admitted node knows. It returns true if a directory or an address is new.
func (r *roster) merge(other *roster) (hasNewInfo bool) {
	r.makeRoomFor(other.Self)
	sender := other.ownRecord()
	sender.Stamp = max(sender.Stamp, r.Nodes[other.Self].Stamp)
	hasNewInfo = r.put(other.Self, sender)
	for node, reported := range other.Nodes {
		if node != other.Self && r.learn(node, reported) {
			hasNewInfo = true
		}
	}
	return hasNewInfo
}

// learn accepts a record from a third node if it is newer or more complete. It keeps the known stamp, which may later
// expose an older copy of the directory. It returns true if the directory or the address is new.
func (r *roster) learn(node raft.NodeID, reported nodeRecord) (hasNewInfo bool) {
	knownRecord := r.Nodes[node]
	addsDir := knownRecord.Dir == "" && reported.Dir != ""
	isLater := knownRecord.Dir == reported.Dir && reported.Boot > knownRecord.Boot
	isNews := addsDir || isLater
	if node == r.Self || !isNews {
		return false
	}
	reported.Stamp = knownRecord.Stamp
	return r.put(node, reported)
}

// put sets a record if there is room. It returns true if the directory or the address is new.
func (r *roster) put(node raft.NodeID, record nodeRecord) (hasNewInfo bool) {
	old, known := r.Nodes[node]
	if !known && len(r.Nodes) >= rosterMax {
		return false
	}
	r.Nodes[node] = record
	return old.Dir != record.Dir || old.Addr != record.Addr
}

// makeRoomFor drops the oldest of the nodes that are gone, if the roster is full.
func (r *roster) makeRoomFor(node raft.NodeID) {
	if _, known := r.Nodes[node]; known || len(r.Nodes) < rosterMax {
		return
	}
	var oldest raft.NodeID
	for other, n := range r.Nodes {
		if n.Addr == "" && (oldest == 0 || n.Boot < r.Nodes[oldest].Boot) {
			oldest = other
		}
	}
	delete(r.Nodes, oldest)
}
