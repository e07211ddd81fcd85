package sim

import (
	"errors"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/raft/transport"
)

// wrongRecord is a record with a valid checksum that only one replica has. No state machine reads it, so all other
// properties still hold. A nil *wrongRecord means that the run has none.
type wrongRecord struct {
	w       *world
	replica raft.ReplicaKey
	key     []byte
	// unconfirmedBefore is the value of world.unconfirmedCopies when the record was planted.
	unconfirmedBefore uint64
	// mayBeCopied is true if the record was offered to a replica that was allowed to copy it without a witness.
	mayBeCopied bool
	// plantedAt is the time at which the record appeared.
	plantedAt time.Duration
	// wasCopied is true if the record was copied while no voter could be a witness, or by a copy that could not wait
	// for one. Even then the replicas that have it must not outvote a correct replica.
	wasCopied bool
	// offers has the latest copy with the record at each index.
	offers map[raft.Index]offeredCopy
	// haltedAt is when each replica has last said that it has halted.
	haltedAt map[raft.ReplicaKey]time.Duration
}

// offeredCopy is a snapshot or a piece of a patch.
type offeredCopy struct {
	sender, receiver *node
	// from is the sender's replica, and the index of the records.
	from    transport.Checkpoint
	isPatch bool
}

// plantWrongRecord gives a wrong record to a replica of a data group, often to its leader.
func (w *world) plantWrongRecord() {
	voters := w.runningVoters(raft.ConfigGroup + 1 + raft.GroupID(w.rng.IntN(w.profile.groups)))
	if len(voters) == 0 {
		return
	}
	r := voters[0]
	if i := slices.IndexFunc(voters, func(r replica) bool { return r.Role == raft.Leader }); i >= 0 && w.chance(50) {
		r = voters[i]
	}
	// No real key begins with one of these bytes. The repeated one is drawn more often.
	const unusedKinds = "bbbjmz"
	key := []byte{unusedKinds[w.rng.IntN(len(unusedKinds))]}
	index, term, membership, err := r.state().Applied()
	b := r.state().NewBatch()
	defer b.Close()
	b.Set(key, []byte("wrong"))
	b.SetApplied(index, term, membership)
	if err := errors.Join(err, b.Commit()); err != nil {
		w.fail("Assertion", "node %d: cannot plant a record: %v", r.n.num, err)
	}
	r.n.states.Flush()
	w.note("wrong", r.n.num, uint64(r.Key.Group), uint64(key[0]), nil)
	w.wrong = &wrongRecord{w: w, replica: r.Key, key: key, plantedAt: w.now, unconfirmedBefore: w.unconfirmedCopies()}
	w.wrong.offers, w.wrong.haltedAt = make(map[raft.Index]offeredCopy), make(map[raft.ReplicaKey]time.Duration)
	w.counts.Wrong++
	if w.chance(50) {
		// Delay comparisons, so that snapshots and patches have time to encounter the record.
		w.profile.compareEvery = time.Hour
	}
}

// unconfirmedCopies returns how many snapshots and patches the hosts have made without a witness, which is another
// voter that confirms the data.
func (w *world) unconfirmedCopies() uint64 {
	total := w.unconfirmedByEnded
	for _, n := range w.upNodes() {
		if n.host != nil {
			total += n.host.Stats().UnconfirmedCopies
		}
	}
	return total
}

// isKey reports whether a key is that of the wrong record.
func (x *wrongRecord) isKey(g raft.GroupID, key []byte) bool {
	return x != nil && g == x.replica.Group && slices.Equal(key, x.key)
}

// isStoredAt reports whether a replica has the record.
func (x *wrongRecord) isStoredAt(n *node, key raft.ReplicaKey) bool {
	if x == nil || key.Group != x.replica.Group {
		return false
	}
	_, found, _ := n.states.Inspect().Replica(key).Get(x.key)
	return found
}

// witnessPatience is how long package multiraft lets a copy wait for an absent witness.
const witnessPatience = 30 * time.Second

// onCopyOffered is called when a replica offers a snapshot or a piece of a patch to a node. It notes whether the copy
// may be made without a witness.
func (x *wrongRecord) onCopyOffered(offer offeredCopy) {
	sender, receiver, key, isPatch := offer.sender, offer.receiver, offer.from.Replica, offer.isPatch
	if !x.isStoredAt(sender, key) || !sender.up() || sender.host == nil {
		return
	}
	x.offers[offer.from.Index] = offer
	status, _ := sender.host.Status(key.Group)
	g := stuckGroup{leader: replica{sender, status}}
	witnesses := len(status.Membership.Voters)
	receiverNeeded := false
	for _, r := range x.w.replicas() {
		if r.Key.Group != key.Group || !status.Membership.IsVoter(r.Key.Replica) {
			continue
		}
		if r.n == sender || r.n == receiver || x.hasJustHalted(r.Key) || g.blockedAt(r) != 0 || !r.canRead(string(x.key)) {
			witnesses--
		}
		// The witnesses may be down, so the group may need the receiver for a quorum.
		if !receiverNeeded && r.n == receiver && !isPatch && g.isBehind(r) {
			receiverNeeded = true
		}
	}
	urgent := receiverNeeded || (isPatch && sender.isMarkedDamaged(key.Group))
	x.mayBeCopied = x.mayBeCopied || witnesses == 0 || urgent || x.w.now-x.plantedAt >= witnessPatience
}

// haltedNewsAge is how long a copy may go without a witness that was halted, because its repair is not known yet.
const haltedNewsAge = time.Second

// hasJustHalted reports whether a replica was halted a moment ago. It takes only the replica's own word, because a leader
// with an outdated opinion is at fault.
func (x *wrongRecord) hasJustHalted(key raft.ReplicaKey) bool {
	at, ok := x.haltedAt[key]
	return ok && x.w.now-at <= haltedNewsAge
}

// onSend is called for each message of Raft.
func (x *wrongRecord) onSend(m *raft.Message) {
	if reply, ok := m.Body.(*raft.AppendEntriesReply); x != nil && ok && reply.Damage == raft.Halted {
		x.haltedAt[raft.ReplicaKey{Group: m.Group, Replica: m.From}] = x.w.now
	}
}

// onHalted is called when a replica answers the read of a checkpoint with transport.PieceHalted.
func (x *wrongRecord) onHalted(c transport.Checkpoint) {
	if x == nil || c.Replica.Group != x.replica.Group {
		return
	}
	x.haltedAt[c.Replica] = x.w.now
	if offer, ok := x.offers[c.Index]; ok {
		x.onCopyOffered(offer)
	}
}

// check checks the property Good Copies.
func (x *wrongRecord) check() {
	if x == nil {
		return
	}
	w := x.w
	for _, n := range w.nodes {
		for _, key := range n.log.Known() {
			switch {
			case x.wasCopied || key == x.replica || !x.isStoredAt(n, key):
			case !x.mayBeCopied || w.unconfirmedCopies() == x.unconfirmedBefore:
				w.fail("Good Copies", "node %d has got the wrong record of group %d", n.num, key.Group)
			default:
				x.wasCopied = true
				w.counts.WrongCopied++
			}
		}
	}
}

// explains reports whether the record is the reason why a replica is different or disputed.
func (x *wrongRecord) explains(g raft.GroupID, v multiraft.Verdict) bool {
	isOtherKey := func(d multiraft.Difference) bool { return !x.isKey(g, d.Key) }
	if x == nil || g != x.replica.Group || slices.ContainsFunc(v.Differences, isOtherKey) {
		return false
	}
	x.check()
	if v.Finding == multiraft.Disputed {
		return true
	}
	x.w.counts.Outvoted++
	// A snapshot may have removed the record since the comparison took its checkpoint, so look at the verdict instead
	// of the replica's current state.
	hasRecord := func(d multiraft.Difference) bool { return d.Got != nil }
	if v.Member.Replica == x.replica.Replica {
		return true
	}
	return x.wasCopied && (len(v.Differences) == 0 || slices.ContainsFunc(v.Differences, hasRecord))
}

// checkHalted fails if a replica that is marked as different applies an entry.
func (n *node) checkHalted(state *statestore.Replica) {
	if state.Different() {
		n.w.fail("Good Copies", "node %d still uses its replica of group %d, which is marked as different", n.num, state.ID().Group)
	}
}

// checkGone fails if the record has survived the final comparison.
func (x *wrongRecord) checkGone() {
	x.check()
	if x != nil && !x.wasCopied && slices.ContainsFunc(x.w.replicas(), func(r replica) bool { return x.isStoredAt(r.n, r.Key) }) {
		x.w.fail("Equal Replicas", "no comparison has found the wrong record of group %d", x.replica.Group)
	}
}
