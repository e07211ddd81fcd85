package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
)

// Meta is the metadata that a node publishes about itself.
type Meta struct {
	// Boot increases with each start of the node.
	Boot      uint64
	Node      raft.NodeID
	ClusterID string
	// Addr is the node's gRPC address, as host:port.
	Addr     string
	RespPort uint16
	HTTPPort uint16
	Zone     string
	// Release is the version of the node's binary.
	Release string
	// EtcdAddr is the address of the etcd port, as host:port. It is empty if the port is closed or not reported.
	EtcdAddr string
	// MemoryMiB is the node's memory limit, or zero if it is not reported.
	MemoryMiB uint32
	// ClusterName is the name of the node's cluster or, without a ClusterID, the name that its cluster must have. It may
	// be empty.
	ClusterName string
}

// Hint names the leader of a group. It may be stale.
type Hint struct {
	Group  raft.GroupID
	Leader raft.NodeID
	Term   raft.Term
}

// Sizes of the metadata.
const (
	metaVersion = 1
	// metaBytesMax stays below 512 bytes, beyond which memberlist panics.
	metaBytesMax      = 480
	clusterIDBytesMax = 48
	shortAddrBytesMax = 72
	zoneBytesMax      = 32
	releaseBytesMax   = 16
	metaFixedBytes    = 1 + 8 + 8 + 2 + 2
)

const (
	kindLeader    = 1
	kindHighWater = 2
	kindFailure   = 3
)

var errMalformed = errors.New("malformed")

// encode encodes the metadata in the format that the package comment describes. It truncates Zone and Release if they
// are too long, and fails if ClusterID or Addr is too long. An address longer than shortAddrBytesMax is stored in
// longAddr, and the addr field then holds fallbackAddr.
func (m Meta) encode(fallbackAddr string) ([]byte, error) {
	if len(m.ClusterID) > clusterIDBytesMax {
		return nil, fmt.Errorf("the cluster id has %d bytes, at most %d are allowed", len(m.ClusterID), clusterIDBytesMax)
	}
	if len(m.Addr) > limits.AddressBytesMax {
		return nil, fmt.Errorf("the address %s has %d bytes, at most %d are allowed", m.Addr, len(m.Addr), limits.AddressBytesMax)
	}
	node, addr := m.Node, m.Addr
	isLongAddr := len(addr) > shortAddrBytesMax
	if isLongAddr {
		node, addr = 0, fallbackAddr
	}
	b := make([]byte, 0, metaBytesMax)
	b = append(b, metaVersion)
	b = binary.BigEndian.AppendUint64(b, m.Boot)
	b = binary.BigEndian.AppendUint64(b, uint64(node))
	b = binary.BigEndian.AppendUint16(b, m.RespPort)
	b = binary.BigEndian.AppendUint16(b, m.HTTPPort)
	for _, field := range []string{m.ClusterID, truncate(addr, shortAddrBytesMax), truncate(m.Zone, zoneBytesMax), truncate(m.Release, releaseBytesMax)} {
		b = append(b, byte(len(field)))
		b = append(b, field...)
	}
	if isLongAddr {
		b = binary.BigEndian.AppendUint64(b, uint64(m.Node))
		b = append(b, byte(len(m.Addr)))
		b = append(b, m.Addr...)
	}
	return m.appendOptional(b, isLongAddr), nil
}

// appendOptional appends etcdAddr, memory and clusterName. It leaves a field empty if it does not fit, and omits empty
// fields at the end.
func (m Meta) appendOptional(b []byte, hasLongAddr bool) []byte {
	// end is the length without the empty fields at the end.
	end := len(b)
	if !hasLongAddr {
		b = append(b, make([]byte, 9)...) // These are an empty longNode and longAddr.
	}
	appendText := func(text string) {
		if text == "" || len(text) > math.MaxUint8 || len(b)+1+len(text) > metaBytesMax {
			b = append(b, 0)
			return
		}
		b = append(append(b, byte(len(text))), text...)
		end = len(b)
	}
	appendText(m.EtcdAddr)
	b = binary.BigEndian.AppendUint32(b, m.MemoryMiB)
	if m.MemoryMiB != 0 && len(b) <= metaBytesMax {
		end = len(b)
	}
	appendText(m.ClusterName)
	return b[:end]
}

func truncate(s string, bytesMax int) string { return s[:min(len(s), bytesMax)] }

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
		target   *string
		bytesMax int
	}{{&m.ClusterID, clusterIDBytesMax}, {&m.Addr, shortAddrBytesMax}, {&m.Zone, zoneBytesMax}, {&m.Release, releaseBytesMax}} {
		if len(rest) == 0 || int(rest[0]) > field.bytesMax || len(rest) < 1+int(rest[0]) {
			return Meta{}, errMalformed
		}
		*field.target = string(rest[1 : 1+rest[0]])
		rest = rest[1+rest[0]:]
	}
	if len(rest) < 9 || len(rest) < 9+int(rest[8]) {
		return m, nil
	}
	if int(rest[8]) > shortAddrBytesMax {
		m.Node = raft.NodeID(binary.BigEndian.Uint64(rest))
		m.Addr = string(rest[9 : 9+int(rest[8])])
	}
	rest = rest[9+int(rest[8]):]
	if len(rest) == 0 || len(rest) <= int(rest[0]) {
		return m, nil
	}
	m.EtcdAddr = string(rest[1 : 1+int(rest[0])])
	rest = rest[1+int(rest[0]):]
	if len(rest) < 4 {
		return m, nil
	}
	m.MemoryMiB = binary.BigEndian.Uint32(rest)
	rest = rest[4:]
	if len(rest) > 0 && len(rest) > int(rest[0]) {
		m.ClusterName = string(rest[1 : 1+int(rest[0])])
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

// decodeMessage decodes a broadcast, which holds either a hint or a revision. revision is 0 for a hint.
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
