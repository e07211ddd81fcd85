package importer

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/flotilla-kv/flotilla/internal/base/hashslot"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// The streams of two masters have no common order. So a key that moves from one to the other might be lost.
const slotsMustStay = "slots must not move during an import"

// slots is the set of hash slots of a master in a Redis Cluster. nil means a standalone server, which has all keys.
type slots struct {
	// text lists the ranges, for example "0-5460 6000".
	text    string
	members [hashslot.Count]bool
}

func (s *slots) contains(key []byte) bool { return s == nil || s.members[hashslot.Slot(key)] }

func (s *slots) ranges() string {
	if s == nil {
		return ""
	}
	return s.text
}

// String names the master.
func (s *slots) String() string {
	if s == nil {
		return "the source"
	}
	return fmt.Sprintf("the master of the slots %.200s", s.text)
}

func parseSlots(ranges []string) (*slots, error) {
	s := &slots{text: strings.Join(ranges, " ")}
	for _, r := range ranges {
		if strings.HasPrefix(r, "[") {
			return nil, stuckErrorf("the Redis Cluster is moving a slot, %.80s: %s", r, slotsMustStay)
		}
		from, to, _ := strings.Cut(r, "-")
		first, errFirst := strconv.ParseUint(from, 10, 14)
		last, errLast := strconv.ParseUint(cmp.Or(to, from), 10, 14)
		if errFirst != nil || errLast != nil {
			return nil, fmt.Errorf("%w in CLUSTER NODES: %.40q", remote.ErrProtocol, r)
		}
		for slot := first; slot <= last; slot++ {
			s.members[slot] = true
		}
	}
	return s, nil
}

// layout is a Redis Cluster as one of its nodes sees it.
type layout struct {
	// shards is sorted by slot.
	shards []shard
	// nodes has the addresses of all nodes.
	nodes []string
	// ownSlots has the slot ranges of the node that was asked.
	ownSlots string
}

// shard is a shard of a Redis Cluster, not of Flotilla: a master and its slots.
type shard struct {
	// addr is the address of the shard's master.
	addr  string
	slots *slots
}

// parseLayout reads the reply to CLUSTER NODES of the node at an address. Each line has an ID, IP:PORT@BUS[,NAME],
// flags, five further fields, and slots.
func parseLayout(text, queriedAddr string) (l layout, err error) {
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) < 8 {
			return l, fmt.Errorf("%w in CLUSTER NODES: %.80q", remote.ErrProtocol, line)
		}
		addr := nodeAddr(fields[1], queriedAddr)
		flags := strings.Split(fields[2], ",")
		if !slices.Contains(flags, "noaddr") {
			l.nodes = append(l.nodes, addr)
		}
		if len(fields) == 8 || !slices.Contains(flags, "master") {
			continue
		}
		nodeSlots, err := parseSlots(fields[8:])
		if err != nil {
			return l, err
		}
		l.shards = append(l.shards, shard{addr, nodeSlots})
		if slices.Contains(flags, "myself") {
			l.ownSlots = nodeSlots.text
		}
	}
	slices.SortFunc(l.shards, func(a, b shard) int {
		return cmp.Compare(slices.Index(a.slots.members[:], true), slices.Index(b.slots.members[:], true))
	})
	return l, nil
}

// nodeAddr returns a node's address, preferring the host name that it announces. A node that has never met another does
// not know its own IP address, so the host that was asked is the fallback.
func nodeAddr(field, queriedAddr string) string {
	parts := append(strings.Split(field, ","), "")
	addr, _, _ := strings.Cut(parts[0], "@")
	colon := strings.LastIndexByte(addr, ':')
	queriedHost, _, _ := net.SplitHostPort(queriedAddr)
	return net.JoinHostPort(cmp.Or(parts[1], addr[:max(colon, 0)], queriedHost), addr[colon+1:])
}
