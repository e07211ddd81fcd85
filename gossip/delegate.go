package gossip

import (
	"fmt"
	"time"

	"github.com/hashicorp/memberlist"
)

// delegate implements memberlist's callbacks. memberlist calls them from its own goroutines, sometimes with its locks
// held, so they must not call back into memberlist.
type delegate struct{ gossip *Gossip }

// NodeMeta returns this node's metadata.
func (d *delegate) NodeMeta(limit int) []byte {
	d.gossip.mu.Lock()
	defer d.gossip.mu.Unlock()
	if len(d.gossip.encodedMeta) > limit {
		return nil
	}
	return d.gossip.encodedMeta
}

// NotifyMsg handles a message of another node.
func (d *delegate) NotifyMsg(b []byte) {
	if f, isFailure := decodeFailure(b); isFailure {
		d.gossip.mu.Lock()
		defer d.gossip.mu.Unlock()
		d.gossip.memberTable.noteFailure(f)
		return
	}
	hint, revision, err := decodeMessage(b)
	switch {
	case err != nil:
	case revision != 0:
		d.handleRevision(revision)
	case d.gossip.options.OnHint != nil:
		d.gossip.options.OnHint(hint)
	}
}

// handleRevision handles a revision of the shard map. If the revision is new, it calls Options.OnHighWater. A strict node
// neither records it nor passes it on: the message may come from another cluster, whose revisions may be higher for ever.
func (d *delegate) handleRevision(revision uint64) {
	if d.gossip.options.Strict {
		if revision <= d.gossip.HighWater() {
			return
		}
	} else if !d.gossip.spreadHighWater(revision) {
		return
	}
	if d.gossip.options.OnHighWater != nil {
		d.gossip.options.OnHighWater(revision)
	}
}

// GetBroadcasts returns the messages to send.
func (d *delegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.gossip.queue.GetBroadcasts(overhead, limit)
}

// LocalState returns the state that memberlist exchanges with another node from time to time:
// the newest revision of the shard map.
func (d *delegate) LocalState(bool) []byte { return encodeHighWater(d.gossip.HighWater()) }

// MergeRemoteState handles the LocalState of another node.
func (d *delegate) MergeRemoteState(b []byte, _ bool) {
	if _, revision, err := decodeMessage(b); err == nil && revision != 0 {
		d.handleRevision(revision)
	}
}

// NotifyJoin handles a new member.
func (d *delegate) NotifyJoin(node *memberlist.Node) {
	d.gossip.addMember(node)
	d.gossip.notifyChange()
}

// NotifyLeave handles a member that has left or is considered dead.
func (d *delegate) NotifyLeave(node *memberlist.Node) {
	d.gossip.removeMember(node.Name)
	d.gossip.notifyChange()
}

// NotifyUpdate handles a member's new metadata.
func (d *delegate) NotifyUpdate(node *memberlist.Node) {
	d.gossip.addMember(node)
	d.gossip.notifyChange()
}

// refusedText is part of the errors with which this node refuses peers. Such a refusal is no fault.
const refusedText = "not known to belong to this node's cluster"

// NotifyAlive refuses members of another cluster.
func (d *delegate) NotifyAlive(peer *memberlist.Node) error {
	g := d.gossip
	meta, err := decodeMeta(peer.Meta)
	if err != nil {
		return fmt.Errorf("%s: %w metadata", peer.Name, err)
	}
	g.mu.Lock()
	isAccepted := peer.Name == g.name || g.memberTable.accepts(meta)
	isNews := !isAccepted && g.memberTable.noteRefused(peer.Name, Member{Meta: meta, GossipAddr: peer.Address()}, time.Now())
	if isNews && g.memberTable.isChoosing() {
		g.announceNews()
	}
	g.mu.Unlock()
	if isNews {
		g.notifyChange()
	}
	if !isAccepted {
		return fmt.Errorf("%s at %s is %s (it has the cluster id %q)", peer.Name, peer.Address(), refusedText, meta.ClusterID)
	}
	return nil
}

// NotifyMerge refuses to merge with another cluster.
func (d *delegate) NotifyMerge(peers []*memberlist.Node) error {
	g := d.gossip
	members := liveMembers(peers)
	g.mu.Lock()
	defer g.mu.Unlock()
	// An empty list comes from a node that only looks.
	if len(members) == 0 || g.memberTable.acceptsList(members) {
		return nil
	}
	for _, m := range members {
		if g.memberTable.noteForeignCluster(m, time.Now()) {
			g.announceNews()
		}
	}
	return fmt.Errorf("the node is %s", refusedText)
}

// NotifyConflict handles two processes at different addresses that have the same random id and
// boot number.
func (d *delegate) NotifyConflict(existing, other *memberlist.Node) {
	d.gossip.logger.Warn("two gossip members have the same name", "name", existing.Name, "address", existing.Address(), "other", other.Address())
}

// broadcast is a message to all nodes. The queue keeps only the newest of each subject.
type broadcast struct {
	subject string
	message []byte
}

// Name lets the queue find the broadcast that a new one replaces without calling Invalidates.
func (b *broadcast) Name() string { return b.subject }

// Invalidates reports whether b replaces other, which is older.
func (b *broadcast) Invalidates(other memberlist.Broadcast) bool {
	o, ok := other.(*broadcast)
	return ok && o.subject == b.subject
}

// Message returns the encoded message.
func (b *broadcast) Message() []byte { return b.message }

// Finished is called when the broadcast leaves the queue.
func (b *broadcast) Finished() {}
