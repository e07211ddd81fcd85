package sim

import (
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

type faultKind int

const (
	faultCrash faultKind = iota
	faultCrashAll
	faultStop
	faultPause
	faultIsolate
	faultSplit
	faultOneWay
	faultRing
	faultChain
	// faultSwizzle disconnects some nodes one by one, and reconnects them in another order.
	faultSwizzle
	faultClientCut
	faultHeal
	faultSlowDisk
	faultFullDisk
	faultDamage
	faultClock
	// faultLeap advances the true time, and all clocks with it.
	faultLeap
	faultTransfer
	faultReset
	// faultKinds is the number of kinds.
	faultKinds
)

var errDiskFull = errors.New("no space left on device")

// faultTurn injects a random fault, or heals the network.
func (w *world) faultTurn() {
	if w.phase != phaseFaulty {
		return
	}
	n := w.anyUp()
	if n == nil {
		return
	}
	fault := faultKind(drawIndex(w.rng, w.profile.faults[:]))
	w.note("fault", n.num, uint64(fault), 0, fault.String)
	switch fault {
	case faultCrash:
		n.crash()
		n.scheduleRestart()
	case faultCrashAll:
		for _, o := range w.upNodes() {
			o.crash()
			o.scheduleRestart()
		}
	case faultStop:
		w.counts.Stops++
		n.handOver(w.now + handOverTimeout)
	case faultPause:
		n.pause(w.between(100*time.Millisecond, 2500*time.Millisecond))
	case faultIsolate, faultSplit, faultOneWay, faultRing, faultChain, faultSwizzle, faultClientCut:
		w.counts.Partitions++
		w.partition(fault, n)
	case faultHeal:
		w.network.heal()
	case faultSlowDisk:
		n.syncDelay = []time.Duration{0, 30 * time.Millisecond, 200 * time.Millisecond, time.Second}[w.rng.IntN(4)]
	case faultFullDisk:
		n.diskErr = errDiskFull
		w.counts.FullDisks++
		if w.chance(20) {
			w.failAllDisks()
		}
	case faultDamage:
		w.damageDisk(n)
	case faultClock:
		w.jumpClock(n)
	case faultLeap:
		if w.chance(20) {
			w.leapForward()
		}
	case faultTransfer:
		w.transferLeadership(n)
	case faultReset:
		for _, c := range w.allClients() {
			c.breakLink(n.addr)
		}
	}
}

// failAllDisks makes a sync fail on every node, as a failure of shared storage
// would. The nodes stop and restart, and then all of them lose power.
func (w *world) failAllDisks() {
	for _, o := range w.upNodes() {
		o.diskErr = errDiskFull
	}
	w.after(w.between(time.Second, 4*time.Second), func() {
		if w.phase != phaseFaulty {
			return
		}
		for _, o := range w.upNodes() {
			o.crash()
			o.scheduleRestart()
		}
	})
}

// String returns the fault's name.
func (k faultKind) String() string {
	return [...]string{"crash", "crash of all", "stop", "pause", "isolate", "split", "one way", "ring", "chain", "swizzle-clog",
		"client cut off", "heal", "slow disk", "full disk", "damage", "clock", "leap", "transfer", "connections reset"}[k]
}

func (n *node) pause(d time.Duration) {
	n.w.counts.Pauses++
	n.pausedUntil = n.w.now + d
	n.schedule(d, n.runUntilIdle)
}

// partition cuts the network in one of several ways.
func (w *world) partition(k faultKind, n *node) {
	nodes := w.shuffledNodes()
	self := endpoint(n.num)
	switch k {
	case faultIsolate:
		w.network.split([]endpoint{self}, nodes, true /* bothWays */)
	case faultSplit:
		splitIndex := 1 + w.rng.IntN(len(nodes)-1)
		w.network.split(nodes[:splitIndex], nodes[splitIndex:], true /* bothWays */)
		// Put each client on one side of the partition.
		for _, c := range w.clients {
			side := nodes[:splitIndex]
			if w.chance(50) {
				side = nodes[splitIndex:]
			}
			w.network.split([]endpoint{endpoint(c.num)}, side, true /* bothWays */)
		}
	case faultOneWay:
		others := nodes[:1+w.rng.IntN(len(nodes)-1)]
		if w.chance(50) {
			w.network.split([]endpoint{self}, others, false /* bothWays */)
		} else {
			w.network.split(others, []endpoint{self}, false /* bothWays */)
		}
	case faultRing:
		w.network.ring(nodes, max(1, len(nodes)/4))
	case faultChain:
		w.network.chain(nodes)
	case faultSwizzle:
		w.swizzle()
	case faultClientCut:
		c := w.clients[w.rng.IntN(len(w.clients))]
		w.network.cut(endpoint(c.num), self, w.chance(50))
	}
}

// damageDisk damages a disk in the one way that the profile allows. Mixing several ways
// could affect a majority, which no cluster survives.
func (w *world) damageDisk(n *node) {
	if n.id == 0 || len(w.nodes) < w.profile.nodes {
		return
	}
	switch w.profile.damage {
	case damageCut:
		w.cutLog(n)
	case damageWipe:
		w.wipe(n)
	}
}

// cutLog crashes a node and truncates one of its logs, provided that every group
// can continue without the node. So it does nothing if a replica is still suspect after an
// earlier cut, or if a group has fewer than three voters. For example, the config group
// has only two while one of three nodes is drained.
func (w *world) cutLog(n *node) {
	for _, o := range w.nodes {
		if !o.up() || o.host == nil {
			// A node that is down may have a suspect replica.
			return
		}
		for _, s := range o.host.Statuses() {
			if s.Suspect || s.Membership.Joint() || len(s.Membership.Voters) < 3 {
				return
			}
		}
	}
	keys := n.log.Known()
	if len(keys) == 0 {
		return
	}
	key := keys[w.rng.IntN(len(keys))]
	entries := 1 + w.rng.IntN(20)
	w.note("cut", n.num, uint64(key.Group), uint64(entries), nil)
	n.crash()
	n.log.CrashCut(key, entries)
	w.counts.Cuts++
	n.scheduleRestart()
}

// wipe destroys a machine permanently, at most once in a run, and only if every group can survive that. A new machine
// with another name replaces it.
func (w *world) wipe(n *node) {
	for _, o := range w.nodes {
		if o.wiped || !o.up() || o.host == nil {
			return
		}
		for _, s := range o.host.Statuses() {
			isBeingCreated := s.Key.Group != raft.ConfigGroup && s.Leader.Node == 0
			if s.Membership.Joint() || len(s.Membership.Voters) < 3 || isBeingCreated {
				// A group that is still being created cannot afford the loss.
				return
			}
		}
	}
	if m := n.control.shardMap; m == nil || len(m.Groups) <= 1 {
		return
	}
	w.note("wipe", n.num, 0, 0, nil)
	n.crash()
	n.wiped = true
	w.counts.Wiped++
	replacement := w.newNode()
	w.after(w.between(100*time.Millisecond, time.Second), replacement.start)
}

// clockSpreadDelay is the longest time that other nodes need to learn of a change to
// a clock.
const clockSpreadDelay = 3 * time.Second

// maxSkew is the largest error of a single node's clock.
const maxSkew = time.Hour

// jumpClock gives a node's wall clock a random error, or corrects it. Only one clock
// may be wrong at a time, because the majority determines the time. A recently
// corrected clock still counts as wrong, since other nodes may not have learned of
// the correction yet.
func (w *world) jumpClock(n *node) {
	wrongClocks := 0
	for _, o := range w.nodes {
		wasJustCorrected := o.correctedAt != 0 && w.now-o.correctedAt < clockSpreadDelay
		if o != n && (o.skew != 0 || wasJustCorrected) {
			wrongClocks++
		}
	}
	if n.skew != 0 {
		n.correctedAt = w.now
		w.endClockFaults()
	}
	n.skew = 0
	if wrongClocks == 0 && w.chance(70) {
		n.skew = time.Duration(w.rng.Int64N(2*int64(maxSkew)) - int64(maxSkew))
		w.clockLog.faults = append(w.clockLog.faults, clockFault{w.now, never})
	}
	w.counts.Jumps++
	w.note("jump", n.num, uint64(n.skew), 0, n.skew.String)
}

// transferLeadership asks a leader to transfer its leadership to some voter.
func (w *world) transferLeadership(n *node) {
	if n.host == nil {
		return
	}
	for _, s := range n.host.Statuses() {
		if s.Role != raft.Leader || len(s.Membership.Voters) < 2 {
			continue
		}
		target := s.Membership.Voters[w.rng.IntN(len(s.Membership.Voters))]
		w.counts.Transfers++
		w.note("transfer", n.num, uint64(s.Key.Group), uint64(target.Replica), nil)
		// A refusal is fine.
		_ = n.host.Transfer(s.Key.Group, target.Replica)
		break
	}
	n.runUntilIdle()
}
