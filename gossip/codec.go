package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft"
)

// Meta is the metadata that a node tells the others about itself.
type Meta struct {
	Boot      uint64 // grows with each start of the node
	Node      raft.NodeID
	ClusterID string
	Addr      string // gRPC, host:port
	RespPort  uint16
	HTTPPort  uint16
	Zone      string
	Release   string // of the binary
	EtcdAddr  string // host:port; "": the port is closed, or the node has not told it
	// MemoryMiB is the most memory that the node may use, or zero if it has not told that.
	MemoryMiB uint32
}

// Hint tells who leads a group. It may be old.
type Hint struct {
	Group  raft.GroupID
	Leader raft.NodeID
	Term   raft.Term
}

// Sizes of the metadata.
const (
	metaVersion    = 1
	metaBytesMax   = 480 // memberlist panics beyond 512
	clusterMax     = 48
	shortAddrMax   = 72
	zoneMax        = 32
	releaseMax     = 16
	metaFixedBytes = 1 + 8 + 8 + 2 + 2
)

const (
	kindLeader    = 1
	kindHighWater = 2
)

var errMalformed = errors.New("malformed")

// encode encodes the metadata as the package comment shows it. It truncates zone and release if
// they are too long, and fails if another field is. An address that is longer than shortAddrMax
// goes to the end, and fallback, which is short, takes its place.
func (m Meta) encode(fallback string) ([]byte, error) {
	if len(m.ClusterID) > clusterMax {
		return nil, fmt.Errorf("the cluster id has %d bytes, at most %d are allowed", len(m.ClusterID), clusterMax)
	}
	if len(m.Addr) > limits.AddressBytesMax {
		return nil, fmt.Errorf("the address %s has %d bytes, at most %d are allowed", m.Addr, len(m.Addr), limits.AddressBytesMax)
	}
	node, addr := m.Node, m.Addr
	long := len(addr) > shortAddrMax
	if long {
		node, addr = 0, fallback
	}
	b := make([]byte, 0, metaBytesMax)
	b = append(b, metaVersion)
	b = binary.BigEndian.AppendUint64(b, m.Boot)
	b = binary.BigEndian.AppendUint64(b, uint64(node))
	b = binary.BigEndian.AppendUint16(b, m.RespPort)
	b = binary.BigEndian.AppendUint16(b, m.HTTPPort)
	for _, field := range []string{m.ClusterID, cut(addr, shortAddrMax), cut(m.Zone, zoneMax), cut(m.Release, releaseMax)} {
		b = append(b, byte(len(field)))
		b = append(b, field...)
	}
	if long {
		b = binary.BigEndian.AppendUint64(b, uint64(m.Node))
		b = append(b, byte(len(m.Addr)))
		b = append(b, m.Addr...)
	} else if m.EtcdAddr != "" || m.MemoryMiB != 0 {
		b = append(b, make([]byte, 9)...) // no long address
	}
	if n := len(m.EtcdAddr); n > 0 && n <= limits.AddressBytesMax && len(b)+1+n <= metaBytesMax {
		b = append(append(b, byte(n)), m.EtcdAddr...)
	} else if m.MemoryMiB != 0 && len(b) < metaBytesMax {
		b = append(b, 0) // no etcd address
	}
	if m.MemoryMiB != 0 && len(b)+4 <= metaBytesMax {
		b = binary.BigEndian.AppendUint32(b, m.MemoryMiB)
	}
	return b, nil
}

func cut(s string, bytes int) string { return s[:min(len(s), bytes)] }

// decodeMeta decodes the result of encode. It ignores the fields that a newer release adds at
// the end.
func decodeMeta(b []byte) (Meta, error) {
	if len(b) < metaFixedBytes || b[0] < metaVersion {
		return Meta{}, errMalformed
	}
	m := Meta{
		Boot:     binary.BigEndian.Uint64(b[1:]),
		Node:     raft.NodeID(binary.BigEndian.Uint64(b[9:])),
		RespPort: binary.BigEndian.Uint16(b[17:]),
		HTTPPort: binary.BigEndian.Uint16(b[19:]),
	}
	rest := b[metaFixedBytes:]
	for _, field := range []struct {
		to  *string
		max int
	}{{&m.ClusterID, clusterMax}, {&m.Addr, shortAddrMax}, {&m.Zone, zoneMax}, {&m.Release, releaseMax}} {
		if len(rest) == 0 || int(rest[0]) > field.max || len(rest) < 1+int(rest[0]) {
			return Meta{}, errMalformed
		}
		*field.to = string(rest[1 : 1+rest[0]])
		rest = rest[1+rest[0]:]
	}
	if len(rest) < 9 || len(rest) < 9+int(rest[8]) {
		return m, nil
	}
	if int(rest[8]) > shortAddrMax {
		m.Node = raft.NodeID(binary.BigEndian.Uint64(rest))
		m.Addr = string(rest[9 : 9+int(rest[8])])
	}
	rest = rest[9+int(rest[8]):]
	if len(rest) == 0 || len(rest) <= int(rest[0]) {
		return m, nil
	}
	m.EtcdAddr = string(rest[1 : 1+int(rest[0])])
	rest = rest[1+int(rest[0]):]
	if len(rest) >= 4 {
		m.MemoryMiB = binary.BigEndian.Uint32(rest)
	}
	return m, nil
}

func encodeHint(h Hint) []byte {
	b := append(make([]byte, 0, 25), kindLeader)
	b = binary.BigEndian.AppendUint64(b, uint64(h.Group))
	b = binary.BigEndian.AppendUint64(b, uint64(h.Leader))
	return binary.BigEndian.AppendUint64(b, uint64(h.Term))
}

func encodeHighWater(revision uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), kindHighWater), revision)
}

// decodeMessage decodes a broadcast: a hint, or a revision, which is then not 0.
func decodeMessage(b []byte) (hint Hint, revision uint64, err error) {
	switch {
	case len(b) == 25 && b[0] == kindLeader:
		return Hint{
			Group:  raft.GroupID(binary.BigEndian.Uint64(b[1:])),
			Leader: raft.NodeID(binary.BigEndian.Uint64(b[9:])),
			Term:   raft.Term(binary.BigEndian.Uint64(b[17:])),
		}, 0, nil
	case len(b) == 9 && b[0] == kindHighWater:
		return Hint{}, binary.BigEndian.Uint64(b[1:]), nil
	}
	return Hint{}, 0, errMalformed
}
