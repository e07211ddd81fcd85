package sim

import (
	"fmt"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// addUnreadable lets parts of the states become unreadable, on all disks. No log is cut and no disk is wiped in such
// a run, because together they could leave a group without a whole replica.
func (w *world) addUnreadable() {
	w.profile.damage = damageNone
	w.every(func() time.Duration { return w.between(50*time.Millisecond, 600*time.Millisecond) }, w.unreadableTurn)
}

// unreadableTurn damages a replica of a data group whose other replicas are whole.
func (w *world) unreadableTurn() {
	n := w.anyUp()
	if w.phase != phaseFaulty || n == nil || n.host == nil {
		return
	}
	all := n.host.Statuses()
	if len(all) == 0 {
		return
	}
	s := all[w.rng.IntN(len(all))]
	if s.Key.Group == raft.ConfigGroup || s.Applied == 0 || len(s.Membership.Voters) < 3 || w.hasUnreadable(s.Key.Group) {
		return
	}
	lo, hi := n.drawSpan(s.Key)
	w.note("unreadable", n.place, uint64(s.Key.Group), 0, func() string { return fmt.Sprintf("g%d %q to %q", s.Key.Group, lo, hi) })
	n.states.Damage(s.Key, lo, hi)
	w.counts.Unreadable++
}

// drawSpan returns the range of a stored key, or of all keys that share its first bytes.
func (n *node) drawSpan(key raft.ReplicaKey) (lo, hi []byte) {
	it := n.states.Inspect().Replica(key).NewIter(nil, nil)
	defer it.Close()
	var keys []string
	for ok := it.First(); ok; ok = it.Next() {
		keys = append(keys, string(it.Key()))
	}
	if len(keys) == 0 {
		return nil, nil
	}
	prefix := keys[n.w.rng.IntN(len(keys))]
	if n.w.chance(60) {
		prefix = prefix[:1]
	}
	return []byte(prefix), []byte(prefix + "\xff")
}

func (w *world) hasUnreadable(g raft.GroupID) bool {
	for _, n := range w.nodes {
		for _, key := range n.log.Known() {
			if key.Group == g && n.states.HasDamage(key) {
				return true
			}
		}
	}
	return false
}

// findsDamage reads all of a replica that has unreadable keys, and reports whether a read has failed.
func (n *node) findsDamage(key raft.ReplicaKey) bool {
	if !n.states.HasDamage(key) {
		return false
	}
	_, _, err := digestOf(n.data.Replica(key))
	return err != nil
}
