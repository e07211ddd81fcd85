package rsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/storedtext"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
)

// All nodes must open a group with the same founders, its initial members. This file detects lists that differ, by asking
// the other nodes, and lets a program correct a wrong list as long as the replica was never used.

const (
	// founderMismatchText marks the response of a node with other founders. It has no status code, so it must not change.
	founderMismatchText = "has opened the group with other founders"
	// inquiryPause is the minimum interval between inquiries, which compare a group's founders with those at other nodes.
	inquiryPause = 500 * time.Millisecond
	// inquiryPoll is how often an inquiry checks whether a node has finished connecting.
	inquiryPoll = 10 * time.Millisecond
)

var errUnconfirmed = errors.New("the other nodes have not confirmed that this one is the only founder")

// correctFounders replaces a replica that was created with a different founder list, provided that it was never used.
// The caller must hold g.replacing.
func (g *Group) correctFounders(oldReplica raft.ReplicaID) error {
	h := g.host
	records := h.raft.Recorded()
	i := slices.IndexFunc(records, func(r logstore.Record) bool { return r.ID == g.key(oldReplica) })
	if i < 0 {
		return fmt.Errorf("replica %d was replaced: open the host again", oldReplica)
	}
	oldFounders := nodesOf(records[i].First.Voters)
	unused, err := g.isUnused(oldReplica, len(oldFounders) == 1)
	switch {
	case err != nil:
		return err
	case len(oldFounders) == 0:
		return fmt.Errorf("it was founded by other nodes than %v", g.founders.nodes)
	case !unused:
		return fmt.Errorf("it was founded by other nodes than %v, and has run with those: %v", g.founders.nodes, oldFounders)
	case !slices.Contains(g.founders.nodes, h.options.Self):
		// Keep the old replica's record, because the new list may be wrong too. Without the record, the node would
		// appear to have left the group.
		g.wrongFoundersReplica = oldReplica
		return nil
	}
	newReplica := g.founders.member(1 /* epoch */, h.options.Self).Replica
	if err := h.stores.log.Replace(g.key(oldReplica), newReplica, g.founders.membership()); err != nil {
		return err
	}
	if err := h.raft.Remove(g.key(oldReplica)); err != nil {
		return err
	}
	return g.start(newReplica, g.founders.membership())
}

// isUnused reports whether a stopped replica can be discarded safely. If the group has several founders, the replica
// must not even have voted. If it is the sole founder, it has elected itself, but it must have had no commands and no
// other members.
func (g *Group) isUnused(replica raft.ReplicaID, onlyFounder bool) (bool, error) {
	s := &g.host.stores
	key := g.key(replica)
	logState, err := s.log.Load(key)
	switch {
	case err != nil, logState.Suspect, len(logState.Memberships) > 0:
		return false, err
	case !onlyFounder:
		return logState.HardState == raft.HardState{} && logState.Last == 0, nil
	}
	for next := logState.First; next <= logState.Last; {
		entries, err := s.log.Reader(key).Entries(next, logState.Last+1, messageBytes)
		if err != nil || slices.ContainsFunc(entries, func(e raft.Entry) bool { return e.Kind != raft.EntryNoop }) {
			return false, err
		}
		next += raft.Index(len(entries))
	}
	state := s.states.Replica(key)
	if _, _, m, err := state.Applied(); err != nil || m.Epoch > 1 {
		return false, err
	}
	view, err := state.View()
	if err != nil {
		return false, err
	}
	iter := view.NewIter([]byte{dataPrefix}, []byte{slotPrefix + 1})
	isEmpty := !iter.First()
	err = cmp.Or(iter.Close(), view.Close())
	return isEmpty && err == nil, err
}

// needsConfirmation reports whether a replica would start a new group as its sole founder. In that case no election
// verifies the founder list.
func (g *Group) needsConfirmation(replica raft.ReplicaID) bool {
	if len(g.founders.nodes) > 1 || epochOf(replica) > 1 || len(g.host.peers.nodes())+len(g.host.options.Join) == 0 {
		return false
	}
	unused, err := g.isUnused(replica, true /* onlyFounder */)
	return unused || errors.Is(err, logstore.ErrNoReplica)
}

// inquire asks other nodes in the background whether they have the same founders, unless it has just done so.
func (g *Group) inquire() {
	h := g.host
	if !g.health.inquiring.CompareAndSwap(false, true) {
		return
	}
	h.lifetime.spawn(func() {
		defer g.health.inquiring.Store(false)
		select {
		case <-h.peers.started:
		case <-h.Done():
			return
		}
		nodes := g.founders.nodes
		if g.health.unconfirmed.Load() || g.local.Load().replica == 0 {
			nodes = h.peers.nodes()
		}
		if reason := g.checkFoundersAgree(nodes); reason == nil {
			g.health.founderMismatch.Store(nil)
			g.health.unconfirmed.Store(false)
		} else if g.health.founderMismatch.Swap(&reason) == nil {
			h.options.Logger.Error("nodes disagree about the founders of a group", "group", g.id, "err", reason)
		}
		_ = tick.Sleep(h.lifetime.ctx, inquiryPause) // An error does not matter, because the goroutine ends here anyway.
	})
}

// checkFoundersAgree returns an error if one of the nodes has a different founder list. It queries them in parallel,
// because some may not respond.
func (g *Group) checkFoundersAgree(nodes []raft.NodeID) (reason error) {
	h := g.host
	ctx, cancel := context.WithTimeout(h.lifetime.ctx, startWait)
	defer cancel()
	for slices.ContainsFunc(nodes, h.peers.isConnecting) && tick.Sleep(ctx, inquiryPoll) == nil {
	}
	answers := make(chan answer, len(nodes))
	pendingCount := 0
	for _, node := range nodes {
		if stream := h.peers.stream(node); stream != nil {
			// A request to join with the replica ID 0 changes nothing, but the receiver checks its founders.
			if id := stream.send(g.request(opJoin, make([]byte, 8)), answers); id != 0 {
				defer stream.removeWaiter(id)
				pendingCount++
			}
		}
	}
	for timeout := time.After(upkeepWait); pendingCount > 0; pendingCount-- {
		select {
		case a := <-answers:
			if storedtext.HasOtherFounders(string(a.body)) {
				return fmt.Errorf("%w, and this node with %v", a.err(), g.founders.nodes)
			}
		case <-timeout:
			return nil
		}
	}
	return nil
}
