package mapcodec

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// stepsMax is how many maps a receiver may have missed and still get a change instead of a full map.
const stepsMax = 1024

// History lets a node send only the changes of the shard map to a receiver that has an earlier map, which a digest
// identifies. It holds the latest map, and records which shards, groups and nodes changed in recent ones. The zero value is
// ready to use. It is not safe for concurrent use.
type History struct {
	latest *shardmap.Map
	// sum is the sum of the hashes of all shards, groups and nodes in latest.
	sum uint64
	// steps is ordered from oldest to newest.
	steps []step
	// elementCount counts the shards, groups and nodes in steps. It is at most half the number of elements in the
	// latest map, because a larger change would be no cheaper than a full map.
	elementCount int
}

// step lists the elements that differ between a map and the next one.
type step struct {
	// baseDigest is the digest of the earlier map.
	baseDigest   uint64
	shards       []uint32
	groups       []raft.GroupID
	nodes        []raft.NodeID
	usersChanged bool
}

func (s *step) elementCount() int { return len(s.shards) + len(s.groups) + len(s.nodes) }

// Latest returns the map that was added last. Its Map is nil if there is none.
func (h *History) Latest() Version {
	if h.latest == nil {
		return Version{}
	}
	otherFields := binary.LittleEndian.AppendUint64([]byte(h.latest.ClusterID), h.latest.Access.Revision)
	return Version{Map: h.latest, Digest: (h.sum + xxhash.Sum64(otherFields)) | 1}
}

// Add makes m the latest map.
func (h *History) Add(m *shardmap.Map) {
	old := h.latest
	if old == nil || old.ClusterID != m.ClusterID || len(old.Shards) != len(m.Shards) {
		*h = History{latest: m}
		h.compare(new(shardmap.Map), m)
		return
	}
	baseDigest := h.Latest().Digest
	s := h.compare(old, m)
	h.latest = m
	if s.elementCount() == 0 && !s.usersChanged {
		return
	}
	s.baseDigest = baseDigest
	h.steps = append(h.steps, s)
	h.elementCount += s.elementCount()
	for len(h.steps) > stepsMax || h.elementCount > (len(m.Shards)+len(m.Groups)+len(m.Nodes))/2 {
		h.elementCount -= h.steps[0].elementCount()
		h.steps[0] = step{}
		h.steps = h.steps[1:]
	}
}

// compare returns the differences between two maps, and updates h.sum.
func (h *History) compare(old, m *shardmap.Map) (s step) {
	s.usersChanged = old.Access.Revision != m.Access.Revision
	s.groups = groupDiffer.compare(old.Groups, m.Groups, &h.sum)
	s.nodes = nodeDiffer.compare(old.Nodes, m.Nodes, &h.sum)
	if len(old.Shards) > 0 && &old.Shards[0] == &m.Shards[0] {
		return s
	}
	for i, a := range m.Shards {
		if i < len(old.Shards) {
			if a == old.Shards[i] {
				continue
			}
			h.sum -= hashShard(i, old.Shards[i])
		}
		h.sum += hashShard(i, a)
		s.shards = append(s.shards, uint32(i))
	}
	return s
}

// Update is a full map or a change that is ready to be encoded. It stays valid when the History changes.
type Update struct {
	m      *shardmap.Map
	digest uint64
	change *flotillav1.MapChange
}

// Since returns the update for a receiver whose map has the given digest. It is a change if the history reaches back
// that far, and otherwise the full map. digest is nil if the receiver does not support changes.
func (h *History) Since(digest *uint64) Update {
	if digest == nil || h.latest == nil {
		return Update{m: h.latest}
	}
	u := Update{m: h.latest, digest: h.Latest().Digest}
	if *digest == u.digest {
		u.m, u.change = h.reducedMap(nil, *digest)
		return u
	}
	for i, s := range slices.Backward(h.steps) {
		if s.baseDigest == *digest {
			u.m, u.change = h.reducedMap(h.steps[i:], *digest)
			break
		}
	}
	return u
}

// Encode returns the update as a protobuf message. The update must come from a non-empty History. withUsers must be
// false if the receiver is a client.
func (u Update) Encode(withUsers bool) *flotillav1.ShardMap {
	encode := Encode
	if withUsers {
		encode = EncodeForNodes
	}
	message := encode(u.m)
	message.Digest = u.digest
	message.Change = u.change
	return message
}

// reducedMap returns the latest map, reduced to the shards, groups and nodes that the steps have changed.
func (h *History) reducedMap(steps []step, baseDigest uint64) (*shardmap.Map, *flotillav1.MapChange) {
	var merged step
	for _, s := range steps {
		merged.shards = append(merged.shards, s.shards...)
		merged.groups = append(merged.groups, s.groups...)
		merged.nodes = append(merged.nodes, s.nodes...)
		merged.usersChanged = merged.usersChanged || s.usersChanged
	}
	change := &flotillav1.MapChange{Base: baseDigest, Shards: sortedSet(merged.shards), SameUsers: !merged.usersChanged}
	reduced := *h.latest
	reduced.Shards = make([]shardmap.Assignment, len(change.Shards))
	for i, shard := range change.Shards {
		reduced.Shards[i] = h.latest.Shards[shard]
	}
	reduced.Groups, change.RemovedGroups = groupDiffer.pick(h.latest.Groups, sortedSet(merged.groups))
	reduced.Nodes, change.RemovedNodes = nodeDiffer.pick(h.latest.Nodes, sortedSet(merged.nodes))
	if change.SameUsers {
		reduced.Access = shardmap.Access{}
	}
	return &reduced, change
}

func sortedSet[T cmp.Ordered](s []T) []T {
	slices.Sort(s)
	return slices.Compact(s)
}

func hashShard(shard int, a shardmap.Assignment) uint64 {
	var b [24]byte
	binary.LittleEndian.PutUint64(b[:], uint64(shard))
	binary.LittleEndian.PutUint64(b[8:], uint64(a.Group))
	binary.LittleEndian.PutUint64(b[16:], uint64(a.Generation))
	return xxhash.Sum64(b[:])
}

// hashMessage hashes the wire form of an element. Some nodes get their map from their own replica of the config group,
// and others decode it from a message. The wire form gives all of them the same digest.
func hashMessage(kind byte, m proto.Message) uint64 {
	// Marshaling fails only for invalid UTF-8, and such a map cannot be sent anyway.
	b, _ := proto.MarshalOptions{Deterministic: true}.MarshalAppend([]byte{kind}, m)
	return xxhash.Sum64(b)
}
