package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/flotilla-kv/flotilla/internal/base/datadir"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/node/internal/openfiles"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// diskSpace tracks the free space on this node's disk and on the disks of other nodes.
type diskSpace struct {
	space *disk.Space
	// ballast is a file that reserves disk space for the next start. A running node never uses it.
	ballast *disk.Ballast
	// reclaimBallast is released while the method reclaim works on a full disk.
	reclaimBallast *disk.Ballast
	// isScarce is true if at least one node has no space for new data.
	isScarce atomic.Bool
	// refusedWrites counts the writes that were refused for lack of space.
	refusedWrites atomic.Uint64
	// handedOverAt is when watchDiskSpace last transferred leaderships.
	handedOverAt time.Time
	// snapshotRefusedAt is when a snapshot was last refused because the disk was full, or nil.
	snapshotRefusedAt atomic.Pointer[time.Time]
}

// openDiskSpace restricts access to the data dir and checks its disk, before the stores open. If
// the disk is full, it releases the ballast, so that the node can start.
func openDiskSpace(fs vfs.FS, dataDir string, logger *slog.Logger) *diskSpace {
	if err := disk.Protect(fs, dataDir, datadir.LogDir, datadir.StateDir); err != nil {
		logger.Warn("could not restrict access to the data dir", "error", err)
	}
	d := &diskSpace{
		space:          disk.NewSpace(fs, dataDir, logger),
		ballast:        disk.NewBallast(fs, dataDir, datadir.Ballast),
		reclaimBallast: disk.NewBallast(fs, dataDir, datadir.DeletesBallast),
	}
	if d.space.Level() == disk.SpaceExhausted {
		d.ballast.Release()
	}
	return d
}

// storesOpened is called when the stores are open. It refills the ballast for the next start, as
// far as there is space.
func (d *diskSpace) storesOpened() {
	d.space.AllowWaiting()
	d.ballast.Fill()
	d.reclaimBallast.Fill()
}

// watchDiskSpace checks the free space until the node stops, and tells the other nodes.
func (n *Node) watchDiskSpace() {
	d := n.stores.diskSpace
	// When the node stops, writers that wait for disk space must be released. This goroutine
	// cannot do that, because it may be waiting for a worker that is one of those writers.
	context.AfterFunc(n.life.ctx, d.space.Close)
	ticker := tick.New(disk.SpaceCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			ticker.ScheduleNext()
		case <-n.life.ctx.Done():
			return
		}
		level := d.space.Refresh(time.Now())
		if level == disk.SpaceAmple {
			d.ballast.Fill()
			d.reclaimBallast.Fill()
		}
		host := n.host.Load()
		if host == nil {
			continue
		}
		n.transport.TellDiskFull(uint32(level))
		d.isScarce.Store(level != disk.SpaceAmple || n.othersLackSpace())
		host.SpareRoom(level != disk.SpaceAmple)
		free, total := d.space.Size()
		host.ArchiveLogMax(archiveLogLimit(free, total, openfiles.Divide(n.options.OpenFiles).Archives))
		host.NoRoom(level == disk.SpaceExhausted)
		if now := time.Now(); level != disk.SpaceAmple && now.Sub(d.handedOverAt) >= handOverEvery {
			d.handedOverAt = now
			n.transferToNodesWithSpace(host)
		}
	}
}

// handOverEvery is how often a node without disk space tries to transfer its leaderships.
const handOverEvery = time.Second

// othersLackSpace reports whether another node has reported that it has no disk space for new data.
func (n *Node) othersLackSpace() bool {
	m := n.ctrl.Maps().Current()
	if m == nil {
		return false
	}
	for _, node := range m.Nodes {
		if n.transport.DiskFull(node.ID) != 0 {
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
func (n *Node) diskLevelOf(id raft.NodeID) disk.Level {
	if self, _ := n.ctrl.Identity(); id == self.Node {
		return n.stores.diskSpace.space.Level()
	}
	now := time.Now
	if n.env.clock != nil {
		now = n.env.clock
	}
	if l, known := n.transport.Liveness(id); !known || now().Sub(l.HeardAt) > silentAfter {
		return diskLevelSilent
	}
	return disk.Level(min(n.transport.DiskFull(id), uint32(disk.SpaceExhausted)))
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

// noSpaceReason says why a group refuses new data. It returns "" if the group accepts it, which
// needs free space on a majority of its voters. It is called for each write.
func (n *Node) noSpaceReason(id raft.GroupID) string {
	d := n.stores.diskSpace
	if !d.isScarce.Load() {
		return ""
	}
	level, fullNodes := n.diskLevelOfGroup(id)
	if level == disk.SpaceAmple || level == diskLevelSilent {
		return ""
	}
	d.refusedWrites.Add(1)
	return fmt.Sprintf("no space left on the nodes of group %d (%s): delete data or free space on their disks", id, strings.Join(fullNodes, ", "))
}

// fullDisks returns the names of a group's nodes whose disks have no space, or "". It implements
// shardkv.Options.FullDisks.
func (n *Node) fullDisks(id raft.GroupID) string {
	if !n.stores.diskSpace.isScarce.Load() {
		return ""
	}
	_, full := n.diskLevelOfGroup(id)
	return strings.Join(full, ", ")
}

// diskLevelOfGroup returns the diskLevelOfMajority of a group's voters, and the names of those
// whose disks have no space.
func (n *Node) diskLevelOfGroup(id raft.GroupID) (level disk.Level, fullNodes []string) {
	m := n.ctrl.Maps().Current()
	if m == nil {
		return disk.SpaceAmple, nil
	}
	group, _ := m.Group(id)
	var levels []disk.Level
	for _, member := range group.Members {
		if member.Learner {
			continue
		}
		level := n.diskLevelOf(member.Node)
		levels = append(levels, level)
		if node, ok := m.Node(member.Node); ok && (level == disk.SpaceLow || level == disk.SpaceExhausted) {
			fullNodes = append(fullNodes, cmp.Or(node.Name, fmt.Sprint(node.ID)))
		}
	}
	return diskLevelOfMajority(levels), fullNodes
}

// transferToNodesWithSpace transfers leaderships to nodes that have disk space, if there
// are any. The controller then gives this node no leaderships for a while.
func (n *Node) transferToNodesWithSpace(host *multiraft.Host) {
	if m := n.ctrl.Maps().Current(); m == nil || !slices.ContainsFunc(m.Nodes, func(node shardmap.Node) bool { return n.diskLevelOf(node.ID) == disk.SpaceAmple }) {
		return
	}
	host.LetOthersLead()
	for _, st := range host.Statuses() {
		if st.Role != raft.Leader {
			continue
		}
		i := slices.IndexFunc(st.Members, func(m multiraft.MemberStatus) bool {
			return !m.Learner && m.Alive && m.Replica != st.Key.Replica && n.diskLevelOf(m.Node) == disk.SpaceAmple
		})
		if i < 0 {
			continue
		}
		if err := host.Transfer(st.Key.Group, st.Members[i].Replica); err != nil && !errors.Is(err, multiraft.ErrNotLeader) {
			n.logger.Debug("could not transfer a leadership to a node with more disk space", "group", st.Key.Group, "error", err)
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

// snapshotPause is how long the node refuses snapshots after one did not fit on the disk.
// The leader resends a snapshot at once, so it would otherwise fill the disk again and
// again.
const snapshotPause = time.Minute

// installIfRoom installs a snapshot, and gives up when the disk is full.
func (d *diskSpace) installIfRoom(install func(nextChunk func() ([]byte, error)) error, nextChunk func() ([]byte, error)) error {
	if refusedAt := d.snapshotRefusedAt.Load(); refusedAt != nil && time.Since(*refusedAt) < snapshotPause && d.space.Level() != disk.SpaceAmple {
		return statestore.ErrNoRoom
	}
	err := install(func() ([]byte, error) {
		if d.space.Level() == disk.SpaceExhausted {
			return nil, statestore.ErrNoRoom
		}
		return nextChunk()
	})
	if errors.Is(err, statestore.ErrNoRoom) {
		now := time.Now()
		d.snapshotRefusedAt.Store(&now)
	}
	return err
}

// diskSpaceWarnings warns if the node's disk has little free space.
func (n *Node) diskSpaceWarnings() []string {
	space := n.stores.diskSpace.space
	free, reserve := space.Free()
	freeText := fmt.Sprintf("%d MiB are free on the disk of %s", free>>20, n.options.DataDir)
	switch space.Level() {
	case disk.SpaceLow:
		return []string{fmt.Sprintf("%s, less than the reserve of %d MiB: groups with most of their nodes in this state refuse new data, reads and deletes still work", freeText, reserve>>20)}
	case disk.SpaceExhausted:
		return []string{freeText + ": the disk is full, and the node accepts no new data"}
	}
	return nil
}
