package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// plantedDamage is the part of the world that Options.Unreadable uses.
type plantedDamage struct {
	// clientDataDamagePercent is the percentage of damaged ranges that may include client data.
	clientDataDamagePercent int
	// damageBounds has both bounds of each range that was ever damaged.
	damageBounds []string
	wrong        *wrongRecord
	// tampered has the replicas in which a test has changed the keys of a shard. They may differ from their groups.
	// outvoted has those of them that a comparison has found to be different.
	tampered, outvoted map[raft.ReplicaKey]bool
	// unconfirmedByEnded is the sum of multiraft.Stats.UnconfirmedCopies over all processes that have ended.
	unconfirmedByEnded uint64
	// repairableAt is the last time at which no group was beyond repair.
	repairableAt time.Duration
}

// addUnreadable makes parts of the states unreadable. All disks may be affected at once, but each record keeps one good
// copy. Such a run cuts no log and wipes no disk, because that could destroy the last good copy.
func (w *world) addUnreadable() {
	w.profile.damage = damageNone
	w.rollout = rollout{release: newRelease, level: newRelease}
	w.clientDataDamagePercent = []int{0, 10, 30, 100}[w.rng.IntN(4)]
	pause := w.between(500*time.Millisecond, 3*time.Second)
	w.every(func() time.Duration { return w.upTo(pause) }, w.unreadableTurn)
	w.every(func() time.Duration { return w.upTo(300 * time.Millisecond) }, func() {
		if n := w.anyUp(); n != nil {
			n.scrub()
		}
	})
}

// replica is a replica on a running node.
type replica struct {
	n *node
	multiraft.GroupStatus
}

func (w *world) replicas() (replicas []replica) {
	for _, n := range w.upNodes() {
		if n.host == nil {
			continue
		}
		for _, s := range n.host.Statuses() {
			replicas = append(replicas, replica{n, s})
		}
	}
	return replicas
}

// state returns a view of the replica that ignores damage, so that the checks can read every key.
func (r replica) state() *statestore.Replica { return r.n.states.Inspect().Replica(r.Key) }

func (r replica) keys() (keys []string) {
	it := r.state().NewIter(nil, nil)
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		keys = append(keys, string(it.Key()))
	}
	return keys
}

// canRead reports whether a key is readable. No key is readable if the replica has lost its applied record, which holds
// its applied index.
func (r replica) canRead(key string) bool {
	return !r.n.states.HasDamageAt(r.Key, []byte(key)) && !r.lacksAppliedRecord()
}

func (r replica) lacksAppliedRecord() bool { return r.n.states.HasDamageAt(r.Key, nil) }

// runningVoters returns a group's voters that are running and have a state, in random order. It returns nil if the
// group has no leader, has fewer than three voters or is changing its membership.
func (w *world) runningVoters(g raft.GroupID) []replica {
	leader := w.leader(g)
	if leader == nil {
		return nil
	}
	leaderStatus, _ := leader.host.Status(g)
	m := leaderStatus.Membership
	if m.Joint() || len(m.Voters) < 3 {
		return nil
	}
	voters := slices.DeleteFunc(w.replicas(), func(r replica) bool {
		return r.Key.Group != g || !m.IsVoter(r.Key.Replica) || len(r.keys()) == 0
	})
	w.rng.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
	return voters
}

// unreadableTurn damages one replica of a group, or all of them.
func (w *world) unreadableTurn() {
	replicas := w.replicas()
	if w.phase != phaseFaulty || len(replicas) == 0 {
		return
	}
	g := replicas[w.rng.IntN(len(replicas))].Key.Group
	voters := w.runningVoters(g)
	if len(voters) == 0 {
		return
	}
	if survivor := voters[0]; !survivor.n.states.HasDamage(survivor.Key) && !w.wrong.isStoredAt(survivor.n, survivor.Key) && w.chance(5) {
		for _, r := range voters[1:] {
			r.crashAndLoseAppliedRecord()
		}
		return
	}
	firstRange := voters[0].drawKeys()
	if wrong := w.wrong; wrong != nil && wrong.replica.Group == g && w.chance(30) {
		firstRange = []string{string(wrong.key)}
	}
	voters[0].damage(firstRange, voters)
	// With pattern 0, the other voters stay undamaged.
	pattern := w.rng.IntN(3)
	for _, r := range voters[1:] {
		switch pattern {
		case 1:
			r.damage(r.drawKeys(), voters)
		case 2:
			// Damage a part of the first range, so that no single replica can supply all of it.
			r.damage([]string{firstRange[w.rng.IntN(len(firstRange))]}, voters)
		}
	}
	if len(voters) >= 3 && !slices.ContainsFunc(voters, func(r replica) bool { return !r.n.states.HasDamage(r.Key) }) {
		w.counts.AllDamaged++
	}
	if w.chance(50) {
		voters[0].n.scrub()
	}
}

// crashAndLoseAppliedRecord crashes the node, and makes the applied record of the replica unreadable.
func (r replica) crashAndLoseAppliedRecord() {
	n := r.n
	n.w.note("recordless", n.num, uint64(r.Key.Group), 0, nil)
	n.states.Flush()
	n.crash()
	n.states.DamageApplied(r.Key)
	n.scheduleRestart()
	n.w.counts.Recordless++
}

// damage makes the range from the first to the last key unreadable. It does nothing if that would destroy the last good
// copy of any key.
func (r replica) damage(keys []string, voters []replica) {
	w := r.n.w
	lo, hi := keys[0], keys[len(keys)-1]+"\x00"
	// It is enough to check the bounds of all damaged ranges, because an unreadable range must begin at one of them.
	bounds := append(slices.Clone(w.damageBounds), lo, hi)
	for _, key := range bounds {
		hasGoodCopy := func(o replica) bool { return o.n != r.n && o.canRead(key) && !w.wrong.isStoredAt(o.n, o.Key) }
		if lo <= key && key < hi && !slices.ContainsFunc(voters, hasGoodCopy) {
			return
		}
	}
	w.damageBounds = bounds
	w.note("unreadable", r.n.num, uint64(r.Key.Group), 0, func() string { return fmt.Sprintf("g%d %q to %q", r.Key.Group, lo, hi) })
	// Only data on the disk can be damaged.
	r.n.states.Flush()
	r.n.states.Damage(r.Key, []byte(lo), []byte(hi))
	w.counts.Unreadable++
}

// drawKeys returns one stored key or several adjacent ones. Damage in client data soon halts a replica, because almost
// every entry reads such data. So only clientDataDamagePercent percent of the calls draw from all keys. The others draw
// from the internal keys that sort before the client data.
func (r replica) drawKeys() []string {
	const kindValue = "k"
	w, keys := r.n.w, r.keys()
	if internalKeyCount, _ := slices.BinarySearch(keys, kindValue); internalKeyCount > 0 && !w.chance(w.clientDataDamagePercent) {
		keys = keys[:internalKeyCount]
	}
	if w.chance(25) {
		return keys
	}
	first := w.rng.IntN(len(keys))
	last := first
	if w.chance(70) {
		last += w.rng.IntN(len(keys) - first)
	}
	return keys[first : last+1]
}

// scrub lets the node find all of its damage, like the background check of files.
func (n *node) scrub() {
	w := n.w
	if n.host == nil || n.pausedUntil > w.now {
		return
	}
	for _, s := range n.host.Statuses() {
		for _, key := range w.damageBounds {
			if n.states.HasDamageAt(s.Key, []byte(key)) {
				_, _, _ = n.stateStore.Replica(s.Key).Get([]byte(key))
			}
		}
	}
	n.runUntilIdle()
}
