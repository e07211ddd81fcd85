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
	// archiveWait is how long the log is kept for an archive that has stopped reporting.
	archiveWait = 30 * time.Minute
	// archiveForget is the time after which the node forgets a silent archive.
	archiveForget = 7 * 24 * time.Hour
	// archivesMax limits the archives that the node remembers.
	archivesMax = 16
	// archiveSaveEvery is how often the node persists when it last heard from each archive.
	archiveSaveEvery = time.Minute
)

// The log that is kept for archives takes at most 1/archiveLogDivisor of the disk, and no more
// than archiveLogMax. The limits exist because a starting node reads the whole log, and the
// log store needs about 40 bytes of memory for each record. Each segment is also an open
// file; see openFiles.
const (
	archiveLogDivisor = 20
	archiveLogMax     = 1 << 30
)

// logSegmentBytes is the size of a segment of the log.
const logSegmentBytes = 16 << 20

// archives tracks how much of each log the cluster's archives (continuous backups) have stored. A restart loses
// that progress, so the node then keeps its whole log until the archives report again.
type archives struct {
	node *Node

	// mu guards the fields below. It is not held during I/O.
	mu    sync.Mutex
	known map[string]*archive
	// savedAt is when known was last made durable.
	savedAt time.Time
}

// archive is what the node knows about one archive.
type archive struct {
	logstore.Archive
	// cut is the moment of the archive's latest record, up to which it can restore the cluster.
	cut int64
	// stored is the last archived index of each group. It is nil after a restart.
	stored map[raft.GroupID]raft.Index
	// frozen and exported are the flags that the archive has reported for its latest record.
	frozen, exported bool
}

// openArchives restores the archives that the node knew before its restart.
func (n *Node) openArchives(identity logstore.Identity) {
	n.archives = archives{node: n, known: make(map[string]*archive)}
	for _, a := range identity.Archives {
		n.archives.known[a.Place] = &archive{Archive: a}
	}
}

// logKeeper gives backups access to the node's replicas and its list of archives.
type logKeeper struct {
	*multiraft.Host
	archives *archives
}

// KeepLog implements shardkv.LogKeeper.
func (k logKeeper) KeepLog(q *flotillav1.KeepLogRequest) error {
	mustSave := k.archives.update(q, time.Now())
	k.Host.KeepLogs(k.archives.logs(time.Now()))
	if !mustSave {
		return nil
	}
	_, err := k.archives.node.identity.modify(func(i *logstore.Identity) { i.Archives = k.archives.list() })
	return err
}

// update records a report of an archive. It returns true if the caller must persist the
// list of archives.
func (a *archives) update(q *flotillav1.KeepLogRequest, now time.Time) (mustSave bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.known, func(_ string, old *archive) bool { return now.Sub(old.Heard) > archiveForget })
	location := strings.Clone(q.GetArchive())
	if q.GetEnded() {
		countBefore := len(a.known)
		maps.DeleteFunc(a.known, func(_ string, old *archive) bool { return locationOf(old.Place) == location })
		a.savedAt = now
		return len(a.known) < countBefore
	}
	known := a.known[location]
	mustSave = known == nil || now.Sub(a.savedAt) >= archiveSaveEvery || now.Before(a.savedAt)
	if known == nil {
		if len(a.known) >= archivesMax {
			oldest := slices.MinFunc(slices.Collect(maps.Values(a.known)), func(x, y *archive) int { return x.Heard.Compare(y.Heard) })
			delete(a.known, oldest.Place)
		}
		known = &archive{Archive: logstore.Archive{Place: location, Stored: now}, cut: q.GetCut()}
		a.known[location] = known
	}
	if q.GetCut() > known.cut {
		if known.cut != 0 || known.stored != nil {
			known.Stored = now
		}
		known.cut = q.GetCut()
	}
	if q.GetCut() == known.cut {
		known.frozen = q.GetFrozen()
		known.exported = q.GetExported()
	}
	known.Heard = now
	known.Every = time.Duration(q.GetEvery()) * time.Millisecond
	known.stored = make(map[raft.GroupID]raft.Index, len(q.GetLogs()))
	for _, log := range q.GetLogs() {
		known.stored[raft.GroupID(log.GetGroup())] = raft.Index(log.GetLast())
	}
	if mustSave {
		a.savedAt = now
	}
	return mustSave
}

// locationOf returns the location of an archive as users know it. Several archives can share a location,
// such as the same directory on two machines, or the same bucket on two servers.
func locationOf(archive string) string {
	if i := strings.LastIndexByte(archive, '@'); i >= 0 {
		return archive[:i]
	}
	return archive
}

// logs returns the parts of the logs that the archives need.
func (a *archives) logs(now time.Time) (logs []multiraft.KeptLog) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, known := range a.known {
		if remaining := archiveWait - now.Sub(known.Heard); remaining > 0 {
			logs = append(logs, multiraft.KeptLog{After: known.stored, For: min(remaining, archiveWait)})
		}
	}
	return logs
}

// list returns the archives, sorted by location.
func (a *archives) list() (all []logstore.Archive) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, location := range slices.Sorted(maps.Keys(a.known)) {
		all = append(all, a.known[location].Archive)
	}
	return all
}

// describe returns the latest report of each archive.
func (a *archives) describe(now time.Time) (all []*flotillav1.KnownArchive) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for name, known := range a.known {
		if now.Sub(known.Heard) <= archiveForget {
			all = append(all, &flotillav1.KnownArchive{Archive: name, Cut: known.cut, Every: known.Every.Milliseconds(),
				Frozen: known.frozen, Exported: known.exported})
		}
	}
	return all
}

// overdue returns how late each archive is, by location. If several archives share a
// location, the most overdue one counts.
func (a *archives) overdue(now time.Time) map[string]time.Duration {
	delays := make(map[string]time.Duration)
	for _, known := range a.list() {
		if now.Sub(known.Heard) <= archiveForget {
			location := locationOf(known.Place)
			delays[location] = max(delays[location], now.Sub(known.Stored)-known.Every)
		}
	}
	return delays
}

// archiveLogLimit returns how many bytes of log a node may keep for archives, in at most
// the given number of segments. The limit is low enough that this log never makes the disk
// nearly full.
func archiveLogLimit(free, total uint64, segments int) int64 {
	limitBytes := min(archiveLogMax, uint64(segments)*logSegmentBytes)
	if total == 0 { // The file system does not report its size.
		return int64(limitBytes / 4)
	}
	spareBytes := max(free, 2*disk.Reserve(total)) - 2*disk.Reserve(total)
	return int64(min(total/archiveLogDivisor, limitBytes, spareBytes/2))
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
func (c *archiveCollector) Describe(descs chan<- *prometheus.Desc) { descs <- c.desc }

// Collect implements prometheus.Collector.
func (c *archiveCollector) Collect(metrics chan<- prometheus.Metric) {
	for location, delay := range c.node.archives.overdue(time.Now()) {
		metrics <- prometheus.MustNewConstMetric(c.desc, prometheus.GaugeValue, delay.Seconds(), location)
	}
}
