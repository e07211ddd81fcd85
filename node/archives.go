package node

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

const (
	archiveWait   = 30 * time.Minute   // how long the log is kept for an archive that says nothing
	archiveForget = 7 * 24 * time.Hour // afterwards the node forgets the archive
	archivesMax   = 16                 // that the node remembers
	archiveNote   = time.Minute        // how often it makes durable when an archive last sent something
)

// The log that is kept for archives has at most this part of the disk, and no more than archiveLogMax: a node that starts reads it all, and the log store
// needs about 40 bytes of memory for each record. Each of its segments is an open file, see openFiles.
const (
	archiveLogPart = 20
	archiveLogMax  = 1 << 30
)

// logSegmentBytes is the size of a segment of the log.
const logSegmentBytes = 16 << 20

// archives are the archives of the cluster that have sent this node what they have stored. A restart forgets that. Until they send it
// again, the node keeps all log that there is.
type archives struct {
	node *Node

	mu    sync.Mutex // guards what follows; not held while the disk is used
	known map[string]*archive
	noted time.Time // when known was last made durable
}

type archive struct {
	logstore.Archive
	cut    int64
	stored map[raft.GroupID]raft.Index // nil after a restart
	// frozen and exported are what the archive has said about the record of cut.
	frozen, exported bool
}

// openArchives remembers the archives that the node knew before it was restarted.
func (n *Node) openArchives(identity logstore.Identity) {
	n.archives = archives{node: n, known: make(map[string]*archive)}
	for _, a := range identity.Archives {
		n.archives.known[a.Place] = &archive{Archive: a}
	}
}

// keeper is what backups use of a node: its replicas, and its memory of archives.
type keeper struct {
	*multiraft.Host
	archives *archives
}

// KeepLog implements shardkv.LogKeeper.
func (k keeper) KeepLog(q *flotillav1.KeepLogRequest) error {
	note := k.archives.update(q, time.Now())
	k.Host.KeepLogs(k.archives.logs(time.Now()))
	if !note {
		return nil
	}
	_, err := k.archives.node.identity.change(func(i *logstore.Identity) { i.Archives = k.archives.list() })
	return err
}

// update notes what an archive says about itself. It returns true if that is to be made durable.
func (a *archives) update(q *flotillav1.KeepLogRequest, now time.Time) (note bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.known, func(_ string, old *archive) bool { return now.Sub(old.Heard) > archiveForget })
	place := strings.Clone(q.GetArchive())
	if q.GetEnded() {
		before := len(a.known)
		maps.DeleteFunc(a.known, func(_ string, old *archive) bool { return placeOf(old.Place) == place })
		a.noted = now
		return len(a.known) < before
	}
	own := a.known[place]
	note = own == nil || now.Sub(a.noted) >= archiveNote || now.Before(a.noted)
	if own == nil {
		if len(a.known) >= archivesMax {
			oldest := slices.MinFunc(slices.Collect(maps.Values(a.known)), func(x, y *archive) int { return x.Heard.Compare(y.Heard) })
			delete(a.known, oldest.Place)
		}
		own = &archive{Archive: logstore.Archive{Place: place, Stored: now}, cut: q.GetCut()}
		a.known[place] = own
	}
	if q.GetCut() > own.cut {
		if own.cut != 0 || own.stored != nil {
			own.Stored = now
		}
		own.cut = q.GetCut()
	}
	if q.GetCut() == own.cut {
		own.frozen = q.GetFrozen()
		own.exported = q.GetExported()
	}
	own.Heard, own.Every = now, time.Duration(q.GetEvery())*time.Millisecond
	own.stored = make(map[raft.GroupID]raft.Index, len(q.GetLogs()))
	for _, log := range q.GetLogs() {
		own.stored[raft.GroupID(log.GetGroup())] = raft.Index(log.GetLast())
	}
	if note {
		a.noted = now
	}
	return note
}

// placeOf returns the name that people know for an archive. Several places can have the same: directories of two machines, or buckets of two servers.
func placeOf(archive string) string {
	if i := strings.LastIndexByte(archive, '@'); i >= 0 {
		return archive[:i]
	}
	return archive
}

// logs is the log that the archives need.
func (a *archives) logs(now time.Time) (logs []multiraft.KeptLog) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, own := range a.known {
		if left := archiveWait - now.Sub(own.Heard); left > 0 {
			logs = append(logs, multiraft.KeptLog{After: own.stored, For: min(left, archiveWait)})
		}
	}
	return logs
}

// list returns the archives in the order of their places.
func (a *archives) list() (all []logstore.Archive) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, place := range slices.Sorted(maps.Keys(a.known)) {
		all = append(all, a.known[place].Archive)
	}
	return all
}

// describe returns what the archives have last said about themselves.
func (a *archives) describe(now time.Time) (all []*flotillav1.KnownArchive) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for name, own := range a.known {
		if now.Sub(own.Heard) <= archiveForget {
			all = append(all, &flotillav1.KnownArchive{Archive: name, Cut: own.cut, Every: own.Every.Milliseconds(),
				Frozen: own.frozen, Exported: own.exported})
		}
	}
	return all
}

// overdue returns how late the archive of each place is; if several places have the same name, the latest of them.
func (a *archives) overdue(now time.Time) map[string]time.Duration {
	late := make(map[string]time.Duration)
	for _, own := range a.list() {
		if now.Sub(own.Heard) <= archiveForget {
			place := placeOf(own.Place)
			late[place] = max(late[place], now.Sub(own.Stored)-own.Every)
		}
	}
	return late
}

// archiveRoom is how much log a node may keep for archives in a number of segments. It is never so much that the disk becomes nearly full because of it.
func archiveRoom(free, total uint64, segments int) int64 {
	most := min(archiveLogMax, uint64(segments)*logSegmentBytes)
	if total == 0 { // the file system does not tell
		return int64(most / 4)
	}
	spare := max(free, 2*disk.Reserve(total)) - 2*disk.Reserve(total)
	return int64(min(total/archiveLogPart, most, spare/2))
}

// archiveCollector exports how late the archives are.
type archiveCollector struct {
	node *Node
	desc *prometheus.Desc
}

func newArchiveCollector(n *Node) *archiveCollector {
	return &archiveCollector{n, prometheus.NewDesc("flotilla_archive_overdue_seconds",
		"How long ago an archive of the cluster should have stored what has happened since its last record; 0 if it is in time.", []string{"archive"}, nil)}
}

// Describe implements prometheus.Collector.
func (c *archiveCollector) Describe(to chan<- *prometheus.Desc) { to <- c.desc }

// Collect implements prometheus.Collector.
func (c *archiveCollector) Collect(to chan<- prometheus.Metric) {
	for place, late := range c.node.archives.overdue(time.Now()) {
		to <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, late.Seconds(), place)
	}
}
