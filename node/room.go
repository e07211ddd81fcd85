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
	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// diskSpace tracks the free space on this node's disk and on the disks of other nodes.
type diskSpace struct {
	space *disk.Space
	// ballast is reserved for the next start. A running node never uses it.
	ballast *disk.Ballast
	// spare is reserved for reclaim.
	spare *disk.Ballast
	// scarce is true if at least one node has no space for new data.
	scarce atomic.Bool
	// refused counts the writes that were refused for lack of space.
	refused atomic.Uint64
	// handedOverAt is when watchDiskSpace last transferred leaderships.
	handedOverAt time.Time
	// gaveUp is when a snapshot was last refused because the disk was full, or nil.
	gaveUp atomic.Pointer[time.Time]
}

// openDiskSpace checks the disk before the stores open. If the disk is full, it releases the
// ballast, so that the node can start.
func openDiskSpace(fs vfs.FS, dataDir string, logger *slog.Logger, registry *prometheus.Registry) *diskSpace {
	if err := disk.Protect(fs, dataDir, "log", "state"); err != nil {
		logger.Warn("could not restrict access to the data dir", "error", err)
	}
	r := &diskSpace{
		space:   disk.NewSpace(fs, dataDir, logger),
		ballast: disk.NewBallast(fs, dataDir, "ballast"),
		spare:   disk.NewBallast(fs, dataDir, "ballast-deletes"),
	}
	if r.space.Level() == disk.Out {
		r.ballast.Release()
	}
	registry.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "flotilla_disk_free_bytes", Help: "Free space on the disk of the data dir."},
			func() float64 { free, _ := r.space.Free(); return float64(free) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "flotilla_disk_reserve_bytes", Help: "Reserved disk space. With less free space, writes of new data are refused."},
			func() float64 { _, reserve := r.space.Free(); return float64(reserve) }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "flotilla_writes_refused_no_space_total", Help: "Writes refused because most nodes of their group have no disk space."},
			func() float64 { return float64(r.refused.Load()) }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{Name: "flotilla_disk_full_errors_total", Help: "Writes to the disk that failed because it was full."},
			func() float64 { return float64(r.space.Refused()) }),
	)
	return r
}

// opened is called when the stores are open. It refills the ballast for the next start, as
// far as there is space.
func (r *diskSpace) opened() {
	r.space.Opened()
	r.ballast.Fill()
	r.spare.Fill()
}

// watchDiskSpace checks the free space until the node stops, and tells the other nodes.
func (n *Node) watchDiskSpace() {
	r := n.stores.diskSpace
	// Writers that wait for disk space must end even while this goroutine waits for a
	// worker, which may be one of them.
	context.AfterFunc(n.life.ctx, r.space.Close)
	ticker := tick.New(disk.SpaceEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			ticker.Again()
		case <-n.life.ctx.Done():
			return
		}
		level := r.space.Refresh(time.Now())
		if level == disk.Roomy {
			r.ballast.Fill()
			r.spare.Fill()
		}
		host := n.host.Load()
		if host == nil {
			continue
		}
		n.transport.TellDiskFull(uint32(level))
		r.scarce.Store(level != disk.Roomy || n.othersLackSpace())
		host.SpareRoom(level != disk.Roomy)
		free, total := r.space.Size()
		host.ArchiveLogMax(archiveLogLimit(free, total, shareOpenFiles(n.options.OpenFiles).archives))
		host.NoRoom(level == disk.Out)
		if now := time.Now(); level != disk.Roomy && now.Sub(r.handedOverAt) >= handOverEvery {
			r.handedOverAt = now
			n.transferToNodesWithSpace(host)
		}
	}
}

// handOverEvery is how often a node without disk space tries to transfer its leaderships.
const handOverEvery = time.Second

// othersLackSpace reports whether another node has reported that its disk is full.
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

// unheard is the disk level of a node that has been silent for unheardAfter, so that the
// majority has to do without it. A node that is silent for a shorter time keeps the level
// that it sent last. Otherwise a write would get a permanent refusal although the group
// could accept it soon after.
const (
	unheard      = disk.Out + 1
	unheardAfter = 10 * time.Second
)

// levelOf returns how full a node's disk is.
func (n *Node) levelOf(id raft.NodeID) disk.Level {
	if self, _ := n.ctrl.Identity(); id == self.Node {
		return n.stores.diskSpace.space.Level()
	}
	now := time.Now
	if n.env.clock != nil {
		now = n.env.clock
	}
	if l, known := n.transport.Liveness(id); !known || now().Sub(l.HeardAt) > unheardAfter {
		return unheard
	}
	return disk.Level(min(n.transport.DiskFull(id), uint32(disk.Out)))
}

// levelOfMajority returns the level of the fullest disk within the majority that has the
// most free space.
func levelOfMajority(levels []disk.Level) disk.Level {
	if len(levels) == 0 {
		return disk.Roomy
	}
	slices.Sort(levels)
	return levels[len(levels)/2]
}

// noSpaceReason says why a group refuses new data. It returns "" if the group accepts it, which
// needs free space on a majority of its voters. It is called for each write.
func (n *Node) noSpaceReason(id raft.GroupID) string {
	r := n.stores.diskSpace
	if !r.scarce.Load() {
		return ""
	}
	level, full := n.levelOfGroup(id)
	if level == disk.Roomy || level == unheard {
		return ""
	}
	r.refused.Add(1)
	return fmt.Sprintf("no space left on the nodes of group %d (%s): delete data or free space on their disks", id, strings.Join(full, ", "))
}

// levelOfGroup returns the levelOfMajority of a group's voters, and the names of those
// whose disks have no space.
func (n *Node) levelOfGroup(id raft.GroupID) (level disk.Level, full []string) {
	m := n.ctrl.Maps().Current()
	if m == nil {
		return disk.Roomy, nil
	}
	group, _ := m.Group(id)
	var levels []disk.Level
	for _, member := range group.Members {
		if member.Learner {
			continue
		}
		level := n.levelOf(member.Node)
		levels = append(levels, level)
		if node, ok := m.Node(member.Node); ok && (level == disk.Low || level == disk.Out) {
			full = append(full, cmp.Or(node.Name, fmt.Sprint(node.ID)))
		}
	}
	return levelOfMajority(levels), full
}

// transferToNodesWithSpace transfers leaderships to nodes that have disk space, if there
// are any. The controller then gives this node no leaderships for a while.
func (n *Node) transferToNodesWithSpace(host *multiraft.Host) {
	if m := n.ctrl.Maps().Current(); m == nil || !slices.ContainsFunc(m.Nodes, func(node shardmap.Node) bool { return n.levelOf(node.ID) == disk.Roomy }) {
		return
	}
	host.LetOthersLead()
	for _, st := range host.Statuses() {
		if st.Role != raft.Leader {
			continue
		}
		i := slices.IndexFunc(st.Members, func(m multiraft.MemberStatus) bool {
			return !m.Learner && m.Alive && m.Replica != st.Key.Replica && n.levelOf(m.Node) == disk.Roomy
		})
		if i < 0 {
			continue
		}
		if err := host.Transfer(st.Key.Group, st.Members[i].Replica); err != nil && !errors.Is(err, multiraft.ErrNotLeader) {
			n.logger.Debug("could not transfer a leadership to a node with more disk space", "group", st.Key.Group, "error", err)
		}
	}
}

// smallBytes is the size up to which a node accepts an append even if its disk is full.
const smallBytes = 16 << 10

// withoutData drops the large appends of groups for which hasSpace is true: they can commit
// without this node. If no majority has room, the leader refuses new data, so its appends
// carry deletes, perhaps many at once, and writes accepted earlier. Dropping those would
// block everything behind them.
func withoutData(ms []raft.Message, hasSpace func(raft.GroupID) bool) []raft.Message {
	return slices.DeleteFunc(slices.Clone(ms), func(m raft.Message) bool { return isLargeAppend(m) && hasSpace(m.Group) })
}

// isLargeAppend reports whether m appends entries of more than smallBytes.
func isLargeAppend(m raft.Message) bool {
	a, ok := m.Body.(*raft.AppendEntries)
	if !ok {
		return false
	}
	bytes := 0
	for i := range a.Entries {
		bytes += len(a.Entries[i].Data)
	}
	return bytes > smallBytes
}

// snapshotPause is how long the node refuses snapshots after one did not fit on the disk.
// The leader resends a snapshot at once, so it would otherwise fill the disk again and
// again.
const snapshotPause = time.Minute

// takeSnapshot installs a snapshot, and gives up when the disk is full.
func (r *diskSpace) takeSnapshot(install func(next func() ([]byte, error)) error, next func() ([]byte, error)) error {
	if at := r.gaveUp.Load(); at != nil && time.Since(*at) < snapshotPause && r.space.Level() != disk.Roomy {
		return statestore.ErrNoRoom
	}
	err := install(func() ([]byte, error) {
		if r.space.Level() == disk.Out {
			return nil, statestore.ErrNoRoom
		}
		return next()
	})
	if errors.Is(err, statestore.ErrNoRoom) {
		now := time.Now()
		r.gaveUp.Store(&now)
	}
	return err
}

// diskSpaceWarnings warns if the node's disk has little free space.
func (n *Node) diskSpaceWarnings() []string {
	space := n.stores.diskSpace.space
	free, reserve := space.Free()
	left := fmt.Sprintf("%d MiB are free on the disk of %s", free>>20, n.options.DataDir)
	switch space.Level() {
	case disk.Low:
		return []string{fmt.Sprintf("%s, less than the reserve of %d MiB: groups with most of their nodes in this state refuse new data, reads and deletes still work", left, reserve>>20)}
	case disk.Out:
		return []string{left + ": the disk is full, and the node accepts no new data"}
	}
	return nil
}
