package diskspace

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/node/internal/clusterview"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/transport"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Peers is the part of transport.Transport that exchanges the levels of the nodes' disks.
type Peers interface {
	TellDiskFull(level uint32)
	DiskFull(raft.NodeID) uint32
	Liveness(raft.NodeID) (transport.PeerLiveness, bool)
}

// Options connects Groups with the rest of the node.
type Options struct {
	Disk  *Disk
	View  *clusterview.View
	Peers Peers
	// Clock is the clock of the transport. Nil means time.Now.
	Clock func() time.Time
	// ArchiveLogMax returns how many bytes of log the node may keep for archives.
	ArchiveLogMax func(free, total uint64) int64
	Logger        *slog.Logger
}

// Groups decides whether a group may accept new data, which needs disk space on a majority of its voters. Nodes tell each
// other their disk.Level for that. It also moves leaderships away from this node if its disk is nearly full.
type Groups struct {
	options Options
	// isScarce is true if at least one node has no space for new data.
	isScarce atomic.Bool
	// refusedWrites counts the writes that were refused for lack of space.
	refusedWrites atomic.Uint64
	// handedOverAt is when Update last transferred leaderships.
	handedOverAt time.Time
}

// NewGroups returns a Groups that assumes free space everywhere, until the first call of Update.
func NewGroups(o Options) *Groups { return &Groups{options: o} }

// RefusedWrites counts the writes that were refused for lack of space.
func (g *Groups) RefusedWrites() uint64 { return g.refusedWrites.Load() }

// Update passes the level of this node's disk to the other nodes and to the host. Only one goroutine may call it.
func (g *Groups) Update(host *multiraft.Host, level disk.Level) {
	g.options.Peers.TellDiskFull(uint32(level))
	g.isScarce.Store(level != disk.SpaceAmple || g.othersLackSpace())
	host.SpareRoom(level != disk.SpaceAmple)
	host.ForNode.ArchiveLogMax(g.options.ArchiveLogMax(g.options.Disk.space.Size()))
	host.NoRoom(level == disk.SpaceExhausted)
	if now := time.Now(); level != disk.SpaceAmple && now.Sub(g.handedOverAt) >= handOverEvery {
		g.handedOverAt = now
		g.transferToNodesWithSpace(host)
	}
}

// FilterMessages returns the messages that this node accepts. If the disk is full, the node drops large
// appends of groups that can commit without it.
func (g *Groups) FilterMessages(ms []raft.Message) []raft.Message {
	if g.options.Disk.Level() != disk.SpaceExhausted {
		return ms
	}
	return withoutLargeAppends(ms, g.hasSpace)
}

// InstallSnapshot installs a snapshot of a group. If the group can commit without this node,
// its snapshot may not use the last free space on the disk.
func (g *Groups) InstallSnapshot(id raft.GroupID, install func(nextChunk func() ([]byte, error)) error, nextChunk func() ([]byte, error)) error {
	if !g.hasSpace(id) {
		return install(nextChunk)
	}
	return g.options.Disk.installIfRoom(install, nextChunk)
}

// hasSpace reports whether a majority of a group's voters has space for new data.
func (g *Groups) hasSpace(id raft.GroupID) bool {
	level, _ := g.diskLevelOfGroup(id)
	return level == disk.SpaceAmple
}

// handOverEvery is how often a node without disk space tries to transfer its leaderships.
const handOverEvery = time.Second

// othersLackSpace reports whether another node has reported that it has no disk space for new data.
func (g *Groups) othersLackSpace() bool {
	m := g.options.View.Map()
	if m == nil {
		return false
	}
	for _, node := range m.Nodes {
		if g.options.Peers.DiskFull(node.ID) != 0 {
			return true
		}
	}
	return false
}

// diskLevelSilent is the disk level of a node that has not been heard from for silentAfter. It is worse than a full
// disk, because a group must find its majority without that node. A node that is silent for a shorter time keeps the
// level that it sent last. Otherwise a write would get a permanent refusal although the group could accept it soon
// after.
const (
	diskLevelSilent = disk.SpaceExhausted + 1
	silentAfter     = 10 * time.Second
)

// diskLevelOf returns how full a node's disk is.
func (g *Groups) diskLevelOf(id raft.NodeID) disk.Level {
	if id == g.options.View.Self() {
		return g.options.Disk.Level()
	}
	now := time.Now
	if g.options.Clock != nil {
		now = g.options.Clock
	}
	if l, known := g.options.Peers.Liveness(id); !known || now().Sub(l.HeardAt) > silentAfter {
		return diskLevelSilent
	}
	return disk.Level(min(g.options.Peers.DiskFull(id), uint32(disk.SpaceExhausted)))
}

// diskLevelOfMajority returns the level of the fullest disk within the majority that has the
// most free space.
func diskLevelOfMajority(levels []disk.Level) disk.Level {
	if len(levels) == 0 {
		return disk.SpaceAmple
	}
	slices.Sort(levels)
	return levels[len(levels)/2]
}

// NoSpaceReason says why a group refuses new data. It returns "" if the group accepts it, which
// needs free space on a majority of its voters. It is called for each write.
func (g *Groups) NoSpaceReason(id raft.GroupID) string {
	if !g.isScarce.Load() {
		return ""
	}
	level, fullNodes := g.diskLevelOfGroup(id)
	if level == disk.SpaceAmple || level == diskLevelSilent {
		return ""
	}
	g.refusedWrites.Add(1)
	return fmt.Sprintf("no space left on the nodes of group %d (%s): delete data or free space on their disks", id, strings.Join(fullNodes, ", "))
}

// FullDisks returns the names of a group's nodes whose disks have no space, or "". It implements
// shardkv.Options.FullDisks.
func (g *Groups) FullDisks(id raft.GroupID) string {
	if !g.isScarce.Load() {
		return ""
	}
	_, full := g.diskLevelOfGroup(id)
	return strings.Join(full, ", ")
}

// diskLevelOfGroup returns the diskLevelOfMajority of a group's voters, and the names of those
// whose disks have no space.
func (g *Groups) diskLevelOfGroup(id raft.GroupID) (level disk.Level, fullNodes []string) {
	m := g.options.View.Map()
	if m == nil {
		return disk.SpaceAmple, nil
	}
	group, _ := m.Group(id)
	var levels []disk.Level
	for _, member := range group.Members {
		if member.Learner {
			continue
		}
		level := g.diskLevelOf(member.Node)
		levels = append(levels, level)
		if node, ok := m.Node(member.Node); ok && (level == disk.SpaceLow || level == disk.SpaceExhausted) {
			fullNodes = append(fullNodes, cmp.Or(node.Name, fmt.Sprint(node.ID)))
		}
	}
	return diskLevelOfMajority(levels), fullNodes
}

// transferToNodesWithSpace transfers leaderships to nodes that have disk space, if there
// are any. The controller then gives this node no leaderships for a while.
func (g *Groups) transferToNodesWithSpace(host *multiraft.Host) {
	if m := g.options.View.Map(); m == nil || !slices.ContainsFunc(m.Nodes, func(node shardmap.Node) bool { return g.diskLevelOf(node.ID) == disk.SpaceAmple }) {
		return
	}
	host.LetOthersLead()
	for _, st := range host.Statuses() {
		if st.Role != raft.Leader {
			continue
		}
		i := slices.IndexFunc(st.Members, func(m multiraft.MemberStatus) bool {
			return !m.Learner && m.Alive && m.Replica != st.Key.Replica && g.diskLevelOf(m.Node) == disk.SpaceAmple
		})
		if i < 0 {
			continue
		}
		if err := host.Transfer(st.Key.Group, st.Members[i].Replica); err != nil && !errors.Is(err, multiraft.ErrNotLeader) {
			g.options.Logger.Debug("could not transfer a leadership to a node with more disk space", "group", st.Key.Group, "error", err)
		}
	}
}

// smallAppendBytes is the size up to which a node accepts an append even if its disk is full.
const smallAppendBytes = 16 << 10

// withoutLargeAppends drops the large appends of groups for which the function hasSpace returns true, because those
// groups can commit without this node. It keeps the appends of the other groups. Their leaders already refuse new
// data, so the appends carry only deletes, perhaps many at once, and writes that were accepted before the disks
// filled. Dropping those would block everything behind them.
func withoutLargeAppends(ms []raft.Message, hasSpace func(raft.GroupID) bool) []raft.Message {
	return slices.DeleteFunc(slices.Clone(ms), func(m raft.Message) bool { return isLargeAppend(m) && hasSpace(m.Group) })
}

// isLargeAppend reports whether m appends entries of more than smallAppendBytes.
func isLargeAppend(m raft.Message) bool {
	a, ok := m.Body.(*raft.AppendEntries)
	if !ok {
		return false
	}
	dataBytes := 0
	for i := range a.Entries {
		dataBytes += len(a.Entries[i].Data)
	}
	return dataBytes > smallAppendBytes
}
