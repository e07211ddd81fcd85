package resp

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/flotilla-kv/flotilla/internal/redis/hashslot"
	"github.com/flotilla-kv/flotilla/raft"
)

// FinderOffset is how much higher than a node's Redis port its finder port is.
const FinderOffset = 2

// listedNode is a node of the cluster, as clients are told of it.
type listedNode struct {
	id    raft.NodeID
	runID string
	host  string
	port  int       // its Redis port
	since time.Time // from when it takes clients; zero if it takes none
}

func (m *listedNode) takesClients() bool { return !m.since.IsZero() }
func (m *listedNode) finderPort() int    { return m.port + FinderOffset }

// finderAddr has no brackets around an IPv6 address, as in Redis.
func (m *listedNode) finderAddr() string { return m.host + ":" + strconv.Itoa(m.finderPort()) }

// roster says to which nodes clients are sent. Any node is a right one for any command, so it does no harm if the rosters of
// nodes differ. A roster never changes.
type roster struct {
	all    []listedNode // in the order of their IDs
	active []int        // those of all that take clients; never empty
	self   int          // this node in all

	masterName string // the only one that Sentinel clients can ask for
}

func newRoster(all []listedNode, self int) *roster {
	r := &roster{all: all, self: self}
	for i := range all {
		if all[i].takesClients() {
			r.active = append(r.active, i)
		}
	}
	return r
}

// master is the node for a Sentinel client: that with the highest hash of its ID and the client's address. So all nodes name the same one,
// and only the clients of a lost node move.
func (r *roster) master(client netip.Addr) *listedNode {
	var best *listedNode
	highest := uint64(0)
	for _, i := range r.active {
		if hash := xxhash.Sum64(binary.BigEndian.AppendUint64(client.AsSlice(), uint64(r.all[i].id))); best == nil || hash > highest {
			best, highest = &r.all[i], hash
		}
	}
	return best
}

// share is the part of some things, such as shards, that this node counts for clients that add up the replies of all.
func (r *roster) share(things int) (from, to int) {
	i := slices.Index(r.active, r.self)
	if i < 0 {
		return 0, 0
	}
	return i * things / len(r.active), (i + 1) * things / len(r.active)
}

// Slots have nothing to do with shards, so they are only spread evenly. With n nodes, each is the home of one nth of them, and
// divides these into n parts, one kept for each node.
//
// Many clients fetch the map of slots again only after a MOVED. So while a node takes no clients, each home gives the part
// that it keeps for this node to the next one, and answers MOVED there. When the node is back, the others answer MOVED for the part
// that it keeps for itself. No node answers MOVED for its own part of its own slots, or for any other slots than these. So no
// command goes in a circle, whatever the nodes believe.
const slots = hashslot.Count

// place returns a slot's home, and for which node it is kept.
func (r *roster) place(slot int) (home, keptFor int) {
	n := len(r.all)
	part := slot * n * n / slots
	return part / n, part % n
}

// owner is the node to which clients are told to send a slot's commands.
func (r *roster) owner(slot int) int {
	home, keptFor := r.place(slot)
	i := slices.Index(r.active, home)
	switch {
	case i < 0:
		return r.active[(home+keptFor)%len(r.active)]
	case !r.all[keptFor].takesClients():
		return r.active[(i+1)%len(r.active)]
	}
	return home
}

// moved returns the node to which a command is redirected, nil if this one runs it. connected is when its connection began.
func (r *roster) moved(slot int, connected time.Time) *listedNode {
	home, keptFor := r.place(slot)
	owner := r.owner(slot)
	gaveAway := home == r.self && keptFor != home
	returned := home == keptFor && owner == home && connected.Before(r.all[home].since)
	if owner != r.self && (gaveAway || returned) {
		return &r.all[owner]
	}
	return nil
}

// A connection is stuck if it gets MOVED for the same command so often in a row, and for so long. A pipeline must not look like that:
// its later commands would run before those that were redirected.
const (
	loopRepeats = 100
	loopTime    = 250 * time.Millisecond
)

// redirected is the last command of a connection that got MOVED. It finds clients that cannot follow it: phpredis 5 never connects again
// to a node that has once refused it. It sends the command to another node instead, without a limit, so it would hang when that node is back.
type redirected struct {
	command uint64 // a hash of its arguments
	repeats int
	since   time.Time
	loops   bool
}

// stuck counts a command that would get MOVED. Once it returns true, the connection gets no more MOVED.
func (r *redirected) stuck(args [][]byte, now time.Time) bool {
	if r.loops {
		return true
	}
	command := uint64(0)
	for _, arg := range args {
		command = command*31 + xxhash.Sum64(arg)
	}
	if r.repeats == 0 || r.command != command {
		*r = redirected{command: command, since: now}
	}
	r.repeats++
	r.loops = r.repeats >= loopRepeats && now.Sub(r.since) >= loopTime
	return r.loops
}

// slotRange is the slots from first through last, and their owner.
type slotRange struct{ first, last, owner int }

func (r *roster) ranges() (ranges []slotRange) {
	for slot := range slots {
		if owner, n := r.owner(slot), len(ranges); n > 0 && ranges[n-1].owner == owner {
			ranges[n-1].last = slot
		} else {
			ranges = append(ranges, slotRange{slot, slot, owner})
		}
	}
	return ranges
}
