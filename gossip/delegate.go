package gossip

import (
	"fmt"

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

// NotifyMsg handles a broadcast of another node.
func (d *delegate) NotifyMsg(b []byte) {
	hint, revision, err := decodeMessage(b)
	switch {
	case err != nil:
	case revision != 0:
		d.handleRevision(revision, b)
	case d.gossip.options.OnHint != nil:
		d.gossip.options.OnHint(hint)
	}
}

// handleRevision handles a revision of the shard map. If the revision is new, it rebroadcasts the message and calls
// Options.OnHighWater.
func (d *delegate) handleRevision(revision uint64, message []byte) {
	if !d.gossip.raiseHighWater(revision) {
		return
	}
	d.gossip.queue.QueueBroadcast(&broadcast{subject: "revision", message: append([]byte(nil), message...)})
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
		d.handleRevision(revision, b)
	}
}

// NotifyJoin handles a new member.
func (d *delegate) NotifyJoin(node *memberlist.Node) {
	d.gossip.addMember(node)
	d.notifyChange()
}

// NotifyLeave handles a member that has left or is considered dead.
func (d *delegate) NotifyLeave(node *memberlist.Node) {
	d.gossip.removeMember(node.Name)
	d.notifyChange()
}

// NotifyUpdate handles a member's new metadata.
func (d *delegate) NotifyUpdate(node *memberlist.Node) {
	d.gossip.addMember(node)
	d.notifyChange()
}

func (d *delegate) notifyChange() {
	if d.gossip.options.OnChange != nil {
		d.gossip.options.OnChange()
	}
}

// NotifyAlive refuses members of another cluster.
func (d *delegate) NotifyAlive(peer *memberlist.Node) error { return d.checkPeer(peer) }

// NotifyMerge refuses to merge with another cluster.
func (d *delegate) NotifyMerge(peers []*memberlist.Node) error {
	for _, peer := range peers {
		if err := d.checkPeer(peer); err != nil {
			return err
		}
	}
	return nil
}

func (d *delegate) checkPeer(peer *memberlist.Node) error {
	meta, err := decodeMeta(peer.Meta)
	if err != nil {
		return fmt.Errorf("%s: %w metadata", peer.Name, err)
	}
	d.gossip.mu.Lock()
	ownClusterID := d.gossip.meta.ClusterID
	d.gossip.mu.Unlock()
	if ownClusterID != "" && meta.ClusterID != "" && ownClusterID != meta.ClusterID {
		return fmt.Errorf("%s at %s belongs to another cluster (%s)", peer.Name, peer.Address(), meta.ClusterID)
	}
	return nil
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
