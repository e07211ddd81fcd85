package archives

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/storage/disk"
	"github.com/flotilla-kv/flotilla/internal/storage/nodeinfo"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv"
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

// LogSegmentBytes is the size of a segment of the log.
const LogSegmentBytes = 16 << 20

// Tracker tracks how much of each log the cluster's archives (continuous backups) have stored. A restart loses
// that progress, so the node then keeps its whole log until the archives report again.
type Tracker struct {
	save func(list func() []nodeinfo.Archive) error

	// mu guards the fields below. It is not held during I/O.
	mu sync.Mutex
	// byLocation is keyed by the archive's full name, including the suffix that locationOf removes.
	byLocation map[string]*archive
	// savedAt is when update last had its caller persist the list of archives.
	savedAt time.Time
}

// archive is what the node knows about one archive.
type archive struct {
	nodeinfo.Archive
	// cut is the time of the archive's latest record, on the groups' hybrid logical clock. The archive can restore the
	// cluster up to that time.
	cut int64
	// lastIndexes is the last archived index of each group. It is nil after a restart.
	lastIndexes map[raft.GroupID]raft.Index
	// frozen is true if the cluster was frozen (closed to clients) at the archive's latest record. exported is true if
	// an export has finished during that freeze.
	frozen, exported bool
}

// New restores the archives that the node knew before its restart. The function save must persist the result of the
// function that it gets, and call that only when no other change of the stored list is in progress.
func New(known []nodeinfo.Archive, save func(list func() []nodeinfo.Archive) error) *Tracker {
	a := &Tracker{save: save, byLocation: make(map[string]*archive)}
	for _, stored := range known {
		a.byLocation[stored.Place] = &archive{Archive: stored}
	}
	return a
}

// Copies gives backups access to the replicas of a host, and lets them report to this tracker.
func (a *Tracker) Copies(host *multiraft.Host) shardkv.Copies { return logKeeper{host, a} }

// logKeeper gives backups access to the node's replicas and its list of archives.
type logKeeper struct {
	*multiraft.Host
	archives *Tracker
}

// KeepLog implements shardkv.Copies.
func (k logKeeper) KeepLog(q *flotillav1.KeepLogRequest) error {
	mustSave := k.archives.update(q, time.Now())
	k.Host.ForNode.KeepLogs(k.archives.Logs(time.Now()))
	if !mustSave {
		return nil
	}
	return k.archives.save(k.archives.list)
}

// update records a report of an archive: Heard is the time of its last report, and Stored is when its cut last advanced. It
// returns true if the caller must persist the list of archives.
func (a *Tracker) update(q *flotillav1.KeepLogRequest, now time.Time) (mustSave bool) {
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
		tracked = &archive{Archive: nodeinfo.Archive{Place: location, Stored: now}, cut: q.GetCut()}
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

// Logs returns the parts of the logs that the archives need.
func (a *Tracker) Logs(now time.Time) (logs []nodeinfo.KeptLog) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, tracked := range a.byLocation {
		if remaining := archiveKeepLogFor - now.Sub(tracked.Heard); remaining > 0 {
			logs = append(logs, nodeinfo.KeptLog{After: tracked.lastIndexes, For: min(remaining, archiveKeepLogFor)})
		}
	}
	return logs
}

// list returns the archives, sorted by location.
func (a *Tracker) list() (all []nodeinfo.Archive) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, location := range slices.Sorted(maps.Keys(a.byLocation)) {
		all = append(all, a.byLocation[location].Archive)
	}
	return all
}

// Describe returns the latest report of each archive.
func (a *Tracker) Describe(now time.Time) (all []*flotillav1.KnownArchive) {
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

// Overdue returns how late each archive is, by location. If several archives share a
// location, the most overdue one counts.
func (a *Tracker) Overdue(now time.Time) map[string]time.Duration {
	delays := make(map[string]time.Duration)
	for _, tracked := range a.list() {
		if now.Sub(tracked.Heard) <= archiveForgetAfter {
			location := locationOf(tracked.Place)
			delays[location] = max(delays[location], now.Sub(tracked.Stored)-tracked.Every)
		}
	}
	return delays
}

// LogLimit returns how many bytes of log a node may keep for archives, in at most
// the given number of segments. The limit is low enough that this log never makes the disk
// nearly full.
func LogLimit(free, total uint64, segments int) int64 {
	limitBytes := min(archiveLogMax, uint64(segments)*LogSegmentBytes)
	if total == 0 { // The file system does not report its size.
		return int64(limitBytes / 4)
	}
	spareBytes := max(free, 2*disk.ReserveBytes(total)) - 2*disk.ReserveBytes(total)
	return int64(min(total/archiveLogDivisor, limitBytes, spareBytes/2))
}
