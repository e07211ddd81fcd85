package mapcodec

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// EncodeForNodes is like Encode, but includes the users, the holds and the lost shards. The result must not be sent to clients.
func EncodeForNodes(m *shardmap.Map) *flotillav1.ShardMap {
	message := Encode(m)
	message.Holds = EncodeHolds(m.Holds)
	for _, shard := range m.LostShards {
		message.LostShards = append(message.LostShards, uint32(shard))
	}
	if m.Access.Revision != 0 {
		message.Users = EncodeUsers(&m.Access)
	}
	return message
}

// EncodeUsers returns a as a protobuf message, which must not be sent to clients.
func EncodeUsers(a *shardmap.Access) *flotillav1.Users {
	message := &flotillav1.Users{Revision: a.Revision, Enforced: a.Enforced, FormerUsers: a.FormerUsers}
	for _, n := range a.Nodes {
		message.NodeCertificates = append(message.NodeCertificates, &flotillav1.NodeCertificate{NodeId: uint64(n.Node), Name: []byte(n.Name)})
	}
	for _, u := range a.Users {
		message.Users = append(message.Users, &flotillav1.User{Name: u.Name, Rules: []byte(u.Rules), Revision: u.Revision})
	}
	return message
}

// DecodeUsers is the inverse of EncodeUsers. The message may be nil.
func DecodeUsers(message *flotillav1.Users) shardmap.Access {
	a := shardmap.Access{Revision: message.GetRevision(), Enforced: message.GetEnforced()}
	for _, u := range message.GetUsers() {
		a.Users = append(a.Users, shardmap.User{Name: u.GetName(), Rules: string(u.GetRules()), Revision: u.GetRevision()})
	}
	for _, n := range message.GetNodeCertificates() {
		a.Nodes = append(a.Nodes, shardmap.NodeCertificate{Node: raft.NodeID(n.GetNodeId()), Name: string(n.GetName())})
	}
	a.FormerUsers = message.GetFormerUsers()
	return a
}

// Encode returns m as a protobuf message, without what only nodes get.
func Encode(m *shardmap.Map) *flotillav1.ShardMap {
	message := &flotillav1.ShardMap{ClusterId: m.ClusterID, Revision: m.Revision, ConfigNum: uint64(m.Config), Level: m.Level,
		Replicas: m.GroupReplicas, CopyRate: m.CopyRate, CopyMinRate: m.CopyMinRate, VerifyEveryMs: uint64(m.VerifyEvery.Milliseconds()),
		RightsTimeoutMs: uint64(m.RightsTimeout.Milliseconds()), MasterName: m.MasterName, ClusterName: m.ClusterName, Hash: flotillav1.KeyHash(m.Hash),
		KeyspaceEvents: m.KeyspaceEvents}
	assignments := make([]flotillav1.Assignment, len(m.Shards))
	message.Shards = make([]*flotillav1.Assignment, len(m.Shards))
	for i, a := range m.Shards {
		message.Shards[i] = &assignments[i]
		message.Shards[i].Group = uint64(a.Group)
		message.Shards[i].Generation = uint64(a.Generation)
	}
	for _, g := range m.Groups {
		message.Groups = append(message.Groups, encodeGroup(g))
	}
	for _, n := range m.Nodes {
		message.Nodes = append(message.Nodes, EncodeNode(n))
	}
	return message
}

// Decode decodes a full map. It returns an error if the message is only a change, has no cluster ID, or has an invalid
// number of shards. It sorts groups and nodes by ID.
func Decode(message *flotillav1.ShardMap) (*shardmap.Map, error) {
	if message.GetClusterId() == "" {
		return nil, fmt.Errorf("shard map of revision %d has no cluster ID", message.GetRevision())
	}
	if message.GetChange() != nil {
		return nil, fmt.Errorf("shard map of revision %d is only a change", message.GetRevision())
	}
	sharding := shardmap.Sharding{Shards: len(message.GetShards()), Hash: DecodeHash(message.GetHash())}
	if err := sharding.Check(); err != nil {
		return nil, fmt.Errorf("shard map of revision %d: %w", message.GetRevision(), err)
	}
	return decode(message), nil
}

// DecodeHash converts a hash. One that this release does not know stays unknown, so that Sharding.Check refuses it.
func DecodeHash(h flotillav1.KeyHash) shardmap.Hash {
	return shardmap.Hash(min(uint32(h), math.MaxUint8))
}

// millisecondsMax is the largest number of milliseconds that fits in a time.Duration.
const millisecondsMax = math.MaxInt64 / uint64(time.Millisecond)

// decode converts a full map or a change without validating it.
func decode(message *flotillav1.ShardMap) *shardmap.Map {
	m := &shardmap.Map{
		ClusterID: message.GetClusterId(),
		Revision:  message.GetRevision(),
		Config:    shardmap.ConfigNum(message.GetConfigNum()),
		Shards:    make([]shardmap.Assignment, len(message.GetShards())),
		Groups:    make([]shardmap.Group, len(message.GetGroups())),
		Nodes:     make([]shardmap.Node, len(message.GetNodes())),
		Hash:      DecodeHash(message.GetHash()),
		Level:     message.GetLevel(),
		Access:    DecodeUsers(message.GetUsers()),
		Holds:     decodeHolds(message.GetHolds()),

		GroupReplicas:  message.GetReplicas(),
		CopyRate:       message.GetCopyRate(),
		CopyMinRate:    message.GetCopyMinRate(),
		RightsTimeout:  time.Duration(min(message.GetRightsTimeoutMs(), millisecondsMax)) * time.Millisecond,
		MasterName:     message.GetMasterName(),
		ClusterName:    message.GetClusterName(),
		KeyspaceEvents: message.GetKeyspaceEvents(),
		VerifyEvery:    time.Duration(min(message.GetVerifyEveryMs(), millisecondsMax)) * time.Millisecond,
	}
	for _, shard := range message.GetLostShards() {
		m.LostShards = append(m.LostShards, shardmap.ShardID(shard))
	}
	for i, a := range message.GetShards() {
		m.Shards[i] = shardmap.Assignment{Group: raft.GroupID(a.GetGroup()), Generation: shardmap.Generation(a.GetGeneration())}
	}
	for i, g := range message.GetGroups() {
		m.Groups[i] = shardmap.Group{ID: raft.GroupID(g.GetId()), Members: DecodeMembers(g.GetMembers()),
			Preferred: raft.NodeID(g.GetPreferredNode()), Epoch: g.GetEpoch()}
	}
	for i, n := range message.GetNodes() {
		m.Nodes[i] = decodeNode(n)
	}
	slices.SortFunc(m.Groups, func(a, b shardmap.Group) int { return cmp.Compare(a.ID, b.ID) })
	slices.SortFunc(m.Nodes, func(a, b shardmap.Node) int { return cmp.Compare(a.ID, b.ID) })
	return m
}

func encodeGroup(g shardmap.Group) *flotillav1.Group {
	return &flotillav1.Group{Id: uint64(g.ID), Members: EncodeMembers(g.Members),
		PreferredNode: uint64(g.Preferred), Epoch: g.Epoch}
}

// EncodeNode returns n as a protobuf message.
func EncodeNode(n shardmap.Node) *flotillav1.Node {
	return &flotillav1.Node{Id: uint64(n.ID), Name: n.Name, Zone: n.Zone, State: n.State.String(),
		Addr: n.Addr, GossipAddr: n.GossipAddr, RespAddr: n.RespAddr, HttpAddr: n.HTTPAddr, OnProbation: n.OnProbation}
}

func decodeNode(w *flotillav1.Node) shardmap.Node {
	return shardmap.Node{ID: raft.NodeID(w.GetId()), Name: w.GetName(), Zone: w.GetZone(), State: decodeNodeState(w.GetState()),
		Addr: w.GetAddr(), GossipAddr: w.GetGossipAddr(), RespAddr: w.GetRespAddr(), HTTPAddr: w.GetHttpAddr(), OnProbation: w.GetOnProbation()}
}

// decodeNodeState parses a node's state. It treats an unknown state as NodeUp, because a newer server may send one, and
// the node must stay reachable.
func decodeNodeState(word string) shardmap.NodeState {
	for s := shardmap.NodeUp; s <= shardmap.NodeRemoved; s++ {
		if s.String() == word {
			return s
		}
	}
	return shardmap.NodeUp
}

// EncodeMembers returns the members of a group as protobuf messages.
func EncodeMembers(members []shardmap.Member) []*flotillav1.GroupMember {
	w := make([]*flotillav1.GroupMember, len(members))
	for i, m := range members {
		w[i] = &flotillav1.GroupMember{ReplicaId: uint64(m.Replica), NodeId: uint64(m.Node), Learner: m.Learner, First: m.First}
	}
	return w
}

// DecodeMembers returns the members of a group from their protobuf messages.
func DecodeMembers(w []*flotillav1.GroupMember) []shardmap.Member {
	members := make([]shardmap.Member, len(w))
	for i, m := range w {
		members[i] = shardmap.Member{Replica: raft.ReplicaID(m.GetReplicaId()), Node: raft.NodeID(m.GetNodeId()),
			Learner: m.GetLearner(), First: m.GetFirst()}
	}
	return members
}
