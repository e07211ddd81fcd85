package topology

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// SubjectNode returns the subject of the events about a node.
func SubjectNode(id raft.NodeID) string { return fmt.Sprintf("node %d", id) }

// SubjectGroup returns the subject of the events about a group.
func SubjectGroup(id raft.GroupID) string { return fmt.Sprintf("group %d", id) }

// SubjectShard returns the subject of the events about a shard.
func SubjectShard(id shardmap.ShardID) string { return fmt.Sprintf("shard %d", id) }

// GroupsText lists groups for a message.
func GroupsText(groups []Group) string {
	ids := make([]raft.GroupID, len(groups))
	for i := range groups {
		ids[i] = groups[i].ID
	}
	return cmp.Or(phrase.IDs(ids), "none")
}

// otherTargetsText lists the groups that can take shards, except for the given group.
func (s *State) otherTargetsText(except raft.GroupID) string {
	return cmp.Or(phrase.IDs(slices.DeleteFunc(s.ServingGroups(), func(id raft.GroupID) bool { return id == except })), "none")
}

// MembersText lists members as replica@node. It is stored in events, so it must not
// change.
func MembersText(members []shardmap.Member) phrase.Text {
	var formats []string
	var args []any
	for _, m := range members {
		formats = append(formats, "%d@%d"+Choose(m.Learner, "(learner)", "")+Choose(m.Gone, "(gone)", ""))
		args = append(args, m.Replica, phrase.NodeName(m.Node))
	}
	return phrase.New(strings.Join(formats, " "), args...)
}

// Names returns the names of the nodes of a state.
func (s *State) Names() phrase.Names {
	return func(id uint64) string {
		n, _ := s.Node(raft.NodeID(id))
		return n.Name
	}
}

// TimeText formats a time as RFC 3339 in UTC. It returns "" for 0.
func TimeText(unixMilli int64) string {
	if unixMilli == 0 {
		return ""
	}
	return time.UnixMilli(unixMilli).UTC().Format(time.RFC3339Nano)
}

// Clip truncates a reason to reasonMax bytes.
func Clip(reason string) string {
	if len(reason) > reasonMax {
		return reason[:reasonMax]
	}
	return reason
}

// Choose returns a if isFirst is true, and otherwise b.
func Choose[T any](isFirst bool, a, b T) T {
	if isFirst {
		return a
	}
	return b
}
