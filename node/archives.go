package node

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/disk"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/logstore"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

const (
	// archiveKeepLogFor is how long the log is kept for an archive that has stopped reporting.
	archiveKeepLogFor = 30 * time.Minute
	// archiveForgetAfter is the time after which the node forgets a silent archive.
	archiveForgetAfter = 7 * 24 * time.Hour
	// archivesMax limits the archives that the node remembers.
	archivesMax = 16
	// archiveSaveEvery is how often the node persists when it last heard from each archive.
	archiveSaveEvery = time.Minute
)

// The log that is kept for archives takes at most 1/archiveLogDivisor of the disk, and no more
// than archiveLogMax. The limits exist because a starting node reads the whole log, and the
// log store needs about 40 bytes of memory for each record. Each segment is also an open
// file; see package openfiles.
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
	mu sync.Mutex
	// byLocation is keyed by the archive's full name, including the suffix that locationOf removes.
	byLocation map[string]*archive
	// savedAt is when update last had its caller persist the list of archives.
	savedAt time.Time
}

// archive is what the node knows about one archive.
type archive struct {
	logstore.Archive
	// cut is the time of the archive's latest record, on the groups' hybrid logical clock. The archive can restore the
	// cluster up to that time.
	cut int64
	// lastIndexes is the last archived index of each group. It is nil after a restart.
	lastIndexes map[raft.GroupID]raft.Index
	// frozen is true if the cluster was frozen (closed to clients) at the archive's latest record. exported is true if
	// an export has finished during that freeze.
	frozen, exported bool
}

// openArchives restores the archives that the node knew before its restart.
func (n *Node) openArchives(identity logstore.Identity) {
	n.archives = archives{node: n, byLocation: make(map[string]*archive)}
	for _, a := range identity.Archives {
		n.archives.byLocation[a.Place] = &archive{Archive: a}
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
	maps.DeleteFunc(a.byLocation, func(_ string, old *archive) bool { return now.Sub(old.Heard) > archiveForgetAfter })
	location := strings.Clone(q.GetArchive())
	if q.GetEnded() {
		countBefore := len(a.byLocation)
		maps.DeleteFunc(a.byLocation, func(_ string, old *archive) bool { return locationOf(old.Place) == location })
		a.savedAt = now
		return len(a.byLocation) < countBefore
	}
	tracked := a.byLocation[location]
	mustSave = tracked == nil || now.Sub(a.savedAt) >= archiveSaveEvery || now.Before(a.savedAt)
	if tracked == nil {
		if len(a.byLocation) >= archivesMax {
			oldest := slices.MinFunc(slices.Collect(maps.Values(a.byLocation)), func(x, y *archive) int { return x.Heard.Compare(y.Heard) })
			delete(a.byLocation, oldest.Place)
		}
		tracked = &archive{Archive: logstore.Archive{Place: location, Stored: now}, cut: q.GetCut()}
		a.byLocation[location] = tracked
	}
	if q.GetCut() > tracked.cut {
		if tracked.cut != 0 || tracked.lastIndexes != nil {
			tracked.Stored = now
		}
		tracked.cut = q.GetCut()
	}
	if q.GetCut() == tracked.cut {
		tracked.frozen = q.GetFrozen()
		tracked.exported = q.GetExported()
	}
	tracked.Heard = now
	tracked.Every = time.Duration(q.GetEvery()) * time.Millisecond
	tracked.lastIndexes = make(map[raft.GroupID]raft.Index, len(q.GetLogs()))
	for _, log := range q.GetLogs() {
		tracked.lastIndexes[raft.GroupID(log.GetGroup())] = raft.Index(log.GetLast())
	}
	if mustSave {
		a.savedAt = now
	}
	return mustSave
}

// locationOf returns the location of an archive as users know it: its name without the suffix from the last "@" on.
// Several archives can share a location,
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
	for _, tracked := range a.byLocation {
		if remaining := archiveKeepLogFor - now.Sub(tracked.Heard); remaining > 0 {
			logs = append(logs, multiraft.KeptLog{After: tracked.lastIndexes, For: min(remaining, archiveKeepLogFor)})
		}
	}
	return logs
}

// list returns the archives, sorted by location.
func (a *archives) list() (all []logstore.Archive) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, location := range slices.Sorted(maps.Keys(a.byLocation)) {
		all = append(all, a.byLocation[location].Archive)
	}
	return all
}

// describe returns the latest report of each archive.
func (a *archives) describe(now time.Time) (all []*flotillav1.KnownArchive) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for name, tracked := range a.byLocation {
		if now.Sub(tracked.Heard) <= archiveForgetAfter {
			all = append(all, &flotillav1.KnownArchive{Archive: name, Cut: tracked.cut, Every: tracked.Every.Milliseconds(),
				Frozen: tracked.frozen, Exported: tracked.exported})
		}
	}
	return all
}

// overdue returns how late each archive is, by location. If several archives share a
// location, the most overdue one counts.
func (a *archives) overdue(now time.Time) map[string]time.Duration {
	delays := make(map[string]time.Duration)
	for _, tracked := range a.list() {
		if now.Sub(tracked.Heard) <= archiveForgetAfter {
			location := locationOf(tracked.Place)
			delays[location] = max(delays[location], now.Sub(tracked.Stored)-tracked.Every)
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
	spareBytes := max(free, 2*disk.ReserveBytes(total)) - 2*disk.ReserveBytes(total)
	return int64(min(total/archiveLogDivisor, limitBytes, spareBytes/2))
}
