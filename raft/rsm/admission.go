package rsm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// This file decides which other processes a host talks to. It admits one after a handshake, the greeting, has shown that the
// two data directories belong to the same cluster. A boot number identifies a process, and grows with each start of a node.

// startWait is how long a starting host waits for nodes that do not answer. That includes nodes that refuse the
// connection, because they may be starting too.
const startWait = time.Second

var errNotAdmitted = errors.New("the two nodes have not admitted each other")

// peerStatus is the outcome of the handshakes (greetings) between this host and another node.
type peerStatus struct {
	// admittedBoot is the boot number of the process whose messages and requests are accepted, or 0.
	admittedBoot uint64
	// maySend is true if this host may send messages to the process at the node's address.
	maySend bool
	// greeted is true once an attempt to greet the node has ended. lastErr is the error of the latest attempt.
	greeted bool
	lastErr error
}

// isRefused reports whether the latest greeting has shown that the two nodes must not work together.
func (s peerStatus) isRefused() bool { return errors.As(s.lastErr, new(refusal)) }

// isStarting reports whether the host is still validating its data directory with the other nodes. It serves no requests
// until then.
func (ps *peers) isStarting() bool {
	select {
	case <-ps.started:
		return false
	default:
		return true
	}
}

// finishStart lets the host serve as soon as every node has had the chance to object, or startWait is over.
func (ps *peers) finishStart() {
	timer := time.NewTimer(startWait)
	defer timer.Stop()
	for withinStartWait := true; ps.awaitsAnswers(withinStartWait); {
		select {
		case <-ps.greetingEnded:
		case <-timer.C:
			withinStartWait = false
		case <-ps.host.Done():
			return
		}
	}
	if ps.host.Err() == nil {
		close(ps.started)
		ps.regreet(ps.nodes())
	}
}

// awaitsAnswers reports whether the start must still wait for another node. Within startWait, it waits until all nodes
// have answered a greeting. It also waits, without a limit, while a node reports a second process with this node's ID.
func (ps *peers) awaitsAnswers(withinStartWait bool) bool {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	for _, p := range ps.known {
		answered := p.greeted && !errors.As(p.lastErr, new(unreachableError))
		isAwaited := withinStartWait && !answered
		if isAwaited || errors.Is(p.lastErr, errIsTwin) {
			return true
		}
	}
	return withinStartWait && len(ps.known) == 0 && len(ps.host.options.Join) > 0
}

// noteGreeting records the result of greeting a node.
func (ps *peers) noteGreeting(p *peer, err error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p.greeted = true
	p.lastErr = err
	if err == nil || p.isRefused() {
		p.maySend = err == nil
	}
	wakeup.Send(ps.greetingEnded)
}

// admit accepts a node's process with the given boot number, replacing its earlier processes.
func (ps *peers) admit(node raft.NodeID, addr string, boot uint64) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.known[node]; p != nil && p.admittedBoot > boot {
		return
	}
	ps.updateAddrLocked(node, addr, boot)
	if p := ps.known[node]; p != nil && p.admittedBoot != boot {
		p.admittedBoot = boot
		wakeup.Send(p.wake)
	}
}

// refuse stops accepting a process, logs the reason once, and returns it as a refusal.
func (ps *peers) refuse(node raft.NodeID, boot uint64, reason error) error {
	if ps.loggedRefusals.Record(fmt.Sprint(node, boot), reason.Error()) {
		ps.host.options.Logger.Error("cannot work with another node", "peer", node, "err", reason)
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.known[node]; p != nil && p.admittedBoot == boot {
		p.admittedBoot = 0
	}
	return refusal{reason}
}

// checkAdmitted returns an error unless the node's process with this boot number is admitted. It implements
// transport.Options.Admit.
func (ps *peers) checkAdmitted(node raft.NodeID, boot uint64) error {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	if p := ps.known[node]; p == nil || p.admittedBoot != boot || boot == 0 {
		return errNotAdmitted
	}
	return nil
}

func (ps *peers) statusOf(node raft.NodeID) (s peerStatus, known bool) {
	ps.mu.RLock()
	defer ps.mu.RUnlock()
	if p := ps.known[node]; p != nil {
		return p.peerStatus, true
	}
	return peerStatus{}, false
}

// isConnecting reports whether a node has no stream yet, but no attempt to connect has failed either.
func (ps *peers) isConnecting(node raft.NodeID) bool {
	s, known := ps.statusOf(node)
	return known && (s.lastErr == nil || errors.Is(s.lastErr, errStarting)) && ps.stream(node) == nil
}

// guardedTransport sends only to nodes that this host has greeted successfully. The receiver's check is not enough: a
// node of another cluster may have admitted this host at a time when that node did not belong to any cluster yet.
type guardedTransport struct {
	*transport.Transport
	peers *peers
}

func (t guardedTransport) Send(to raft.NodeID, ms []raft.Message) {
	if s, _ := t.peers.statusOf(to); s.maySend {
		t.Transport.Send(to, ms)
	}
}

func (t guardedTransport) SendSnapshot(
	ctx context.Context, to raft.NodeID, h transport.SnapshotHeader, next func() ([]byte, error),
) error {
	if s, _ := t.peers.statusOf(to); !s.maySend {
		return errNotAdmitted
	}
	return t.Transport.SendSnapshot(ctx, to, h, next)
}
