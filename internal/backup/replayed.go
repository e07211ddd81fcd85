package backup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// ErrGap means that the archive does not continue from a ReplayedCluster's position. A new ReplayedCluster may get past
// the gap.
var ErrGap = errors.New("the archive has a gap")

// catchUpBytes is how much log a ReplayedCluster applies at once, so that the changes fit into memory. A record may
// exceed it.
const catchUpBytes = 32 << 20

// backupAheadMin is how many milliseconds a whole backup must be ahead of a ReplayedCluster to justify rebuilding the
// ReplayedCluster.
const backupAheadMin = 10_000

// ReplayedCluster is a local copy of a cluster's data, from which standbys and exports are fed. It keeps up with an archive
// by applying the logs of each new record up to that record's cut, its point in time. Until SettleAtCut, it may contain
// incomplete transactions.
type ReplayedCluster struct {
	*rebuild.Cluster
	// Last is the record whose cut the replayed cluster has reached.
	Last *Record

	repo    *repository.Repository
	tempDir string
	tail    *Tail
	// pending holds the records after Last, sorted by cut.
	pending []*Record
	logs    map[raft.GroupID]*replayedLog
	// isTorn is true if applying a record has failed, so that the groups are at different cuts.
	isTorn bool
}

// replayedLog is a ReplayedCluster's position in the log of a group.
type replayedLog struct {
	// unapplied holds the entries that were read, but come after the cut.
	unapplied []raft.Entry
	// lastIndex is the index of the last entry that was read.
	lastIndex uint64
	// ended is true if the group was removed after that entry.
	ended bool
}

// OpenReplayedCluster rebuilds a cluster as of its latest record, or returns ErrGap. It takes space in tempDir
// until Close.
func OpenReplayedCluster(ctx context.Context, repo *repository.Repository, cluster, tempDir string,
	progress Progress) (*ReplayedCluster, error) {
	listing, err := ListForLatest(ctx, repo, cluster)
	if err != nil {
		return nil, err
	}
	return OpenReplayedClusterFrom(ctx, repo, cluster, listing, tempDir, progress)
}

// OpenReplayedClusterFrom is like OpenReplayedCluster, but uses only the given records.
func OpenReplayedClusterFrom(ctx context.Context, repo *repository.Repository, cluster string, listing Listing, tempDir string,
	progress Progress) (*ReplayedCluster, error) {
	clusterRecords := RecordsOf(cluster, listing.Records)
	if len(clusterRecords) == 0 {
		return nil, fmt.Errorf("%s has %w of cluster %s yet", repo, ErrNoArchive, cluster)
	}
	// Do not fall back to an earlier cut. The replayed cluster would find no new records, and so appear to be up to
	// date.
	latest := clusterRecords[len(clusterRecords)-1]
	p, err := PlanForMoment(clusterRecords, latest.Cut)
	if err != nil {
		return nil, fmt.Errorf("%w before record %s, which only a new backup can close", ErrGap, latest.Name)
	}
	m := &ReplayedCluster{repo: repo, tempDir: tempDir, logs: make(map[raft.GroupID]*replayedLog)}
	m.Last = clusterRecords[slices.IndexFunc(clusterRecords, func(r *Record) bool { return r.Cut >= p.Cut })]
	if n := m.Last.Shards; n == 0 || n&(n-1) != 0 {
		return nil, fmt.Errorf("backup %s has %d shards: %w", m.Last.Name, n, repository.ErrDamaged)
	}
	names := slices.Clone(listing.Damaged)
	for _, r := range listing.Records {
		names = append(names, r.Name)
	}
	m.tail = NewTail(repo, cluster, names)
	if m.Cluster, err = rebuild.Open(tempDir, p.Cut); err != nil {
		return nil, err
	}
	m.SetHash(m.Last.Hash)
	if err := m.install(ctx, p, progress); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot rebuild the cluster up to record %s: %w", m.Last.Name, err),
			m.Close())
	}
	return m, nil
}

// IsTorn reports whether a failure has left the groups at different cuts.
func (m *ReplayedCluster) IsTorn() bool { return m.isTorn }

// SettleAtCut resolves the transactions that were in progress at the cut of Last. A failure matches ErrGap.
func (m *ReplayedCluster) SettleAtCut() error {
	if err := m.Settle(m.Last.Shards); err != nil {
		m.isTorn = true
		return AsGap(fmt.Errorf("cannot end the transactions of record %s: %w", m.Last.Name, err))
	}
	return nil
}

func (m *ReplayedCluster) install(ctx context.Context, p *Plan, progress Progress) error {
	b := &builder{repo: m.repo, cluster: m.Cluster, bytesRead: Meter{progress: progress, parts: 1}}
	b.bytesRead.AddPartSize(p.Bytes)
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.SetLimit(groupsAtOnce)
	for i := range p.groups {
		g := &p.groups[i]
		log := new(replayedLog)
		m.logs[raft.GroupID(g.ID)] = log
		tasks.Go(func() error {
			if err := b.installStart(ctx, g); err != nil {
				return err
			}
			return m.applyLog(g, log, m.storedEntries(ctx, g, &b.bytesRead))
		})
	}
	return tasks.Wait()
}

// CatchUp applies new records, and reports whether there were any. It may leave some for the next call. If listAll is
// true, it lists every record, and returns false only if the location has nothing newer.
//
// If the location fails, the replayed cluster stays at the cut of Last. After ErrGap no further call will succeed.
func (m *ReplayedCluster) CatchUp(ctx context.Context, listAll bool) (bool, error) {
	if err := m.poll(ctx, listAll); err != nil {
		return false, err
	}
	if len(m.pending) > 0 && !slices.ContainsFunc(m.pending, m.isContinuedBy) && !listAll {
		// List all records, because the missing ones may just have been joined under another name.
		if err := m.poll(ctx, true /* listAll */); err != nil {
			return false, err
		}
	}
	lastAtStart := m.Last
	for bytes := int64(0); len(m.pending) > 0 && bytes < catchUpBytes; {
		i := slices.IndexFunc(m.pending, m.isContinuedBy)
		if i < 0 && m.Last != lastAtStart {
			break
		}
		if i < 0 {
			return false, fmt.Errorf("%w after %s", ErrGap, TimeText(m.Last.Time().UnixMilli()))
		}
		r := m.pending[i]
		if err := m.apply(ctx, r); err != nil {
			return false, fmt.Errorf("record %s: %w", r.Name, err)
		}
		m.Last = r
		bytes += r.Bytes
		m.pending = slices.DeleteFunc(m.pending, func(w *Record) bool { return w.Cut <= r.Cut || w.isConcurrentBackup(r) })
	}
	return m.Last != lastAtStart, nil
}

// IsBehind reports whether CatchUp has left records for its next call.
func (m *ReplayedCluster) IsBehind() bool { return len(m.pending) > 0 }

// isConcurrentBackup reports whether r is a backup rather than an archive's record, and its cut is less than
// backupAheadMin after last.Cut.
func (r *Record) isConcurrentBackup(last *Record) bool {
	return !r.Archived && r.Cut < last.Cut+backupAheadMin
}

// poll adds new records to m.pending.
func (m *ReplayedCluster) poll(ctx context.Context, listAll bool) error {
	records, err := m.tail.Next(ctx, listAll)
	for _, r := range records {
		if r.Cut > m.Last.Cut && !r.isConcurrentBackup(m.Last) {
			m.pending = append(m.pending, r)
		}
	}
	slices.SortStableFunc(m.pending, func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	return err
}

// isContinuedBy reports whether a record continues the log of every group from the replayed cluster's position.
func (m *ReplayedCluster) isContinuedBy(r *Record) bool {
	// unmatchedGroups becomes 0 if the record has every group whose log has not ended.
	unmatchedGroups := 0
	for i := range r.Groups {
		g, log := &r.Groups[i], m.logs[raft.GroupID(r.Groups[i].ID)]
		switch {
		case g.State.Bytes > 0, log == nil && g.After != 0:
			return false
		case log == nil:
		case g.After > log.lastIndex, g.Last < log.lastIndex:
			return false
		case !log.ended:
			unmatchedGroups++
		}
	}
	for _, log := range m.logs {
		if !log.ended {
			unmatchedGroups--
		}
	}
	return unmatchedGroups == 0 && r.Shards == m.Last.Shards
}

// apply advances all groups to the cut of r, which must continue the replayed cluster's logs (see
// ReplayedCluster.isContinuedBy). It is safe to repeat.
func (m *ReplayedCluster) apply(ctx context.Context, r *Record) error {
	logs, err := downloadLogs(ctx, m.repo, r, m.tempDir)
	if IsDamage(err) {
		return AsGap(err)
	}
	if err != nil {
		return err
	}
	defer logs.close()
	if err := m.applyDownload(r, logs); err != nil {
		m.isTorn = true
		return AsGap(err)
	}
	return nil
}

func (m *ReplayedCluster) applyDownload(r *Record, logs *download) error {
	m.Advance(r.Cut)
	groups := make(map[raft.GroupID]*Group)
	for i := range r.Groups {
		id := raft.GroupID(r.Groups[i].ID)
		groups[id] = &r.Groups[i]
		if m.logs[id] == nil {
			if err := m.Found(id); err != nil {
				return AsGap(err)
			}
			m.logs[id] = new(replayedLog)
		}
	}
	var tasks errgroup.Group
	tasks.SetLimit(groupCallsAtOnce)
	for id, log := range m.logs {
		g := cmp.Or(groups[id], &Group{ID: uint64(id), Ended: true})
		tasks.Go(func() error { return m.applyLog(g, log, logs.entries(g.ID)) })
	}
	return tasks.Wait()
}

// AsGap wraps err in ErrGap, to show that the replayed cluster can no longer be used.
func AsGap(err error) error {
	if errors.Is(err, ErrGap) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrGap, err)
}

// applyLog applies the log of a group up to the cut, and keeps the entries after it.
func (m *ReplayedCluster) applyLog(g *Group, log *replayedLog, source entrySource) error {
	id := raft.GroupID(g.ID)
	passedCut := false
	apply := func(entries []raft.Entry) (err error) {
		for _, e := range entries {
			if uint64(e.Index) > log.lastIndex {
				log.unapplied = append(log.unapplied, e)
				log.lastIndex = uint64(e.Index)
			}
		}
		if passedCut {
			return nil
		}
		if passedCut, err = m.Apply(id, log.unapplied); err != nil {
			return AsGap(err)
		}
		applied := m.Applied(id)
		log.unapplied = slices.DeleteFunc(log.unapplied, func(e raft.Entry) bool { return e.Index <= applied })
		return nil
	}
	err := apply(nil)
	if err == nil {
		err = source(apply)
	}
	log.lastIndex = max(log.lastIndex, uint64(m.Applied(id)))
	if err == nil && g.Ended {
		log.ended = true
	}
	switch {
	case IsDamage(err):
		return AsGap(err)
	case err != nil, passedCut:
		return err
	case g.Ended:
		return m.End(id)
	}
	return AsGap(fmt.Errorf("the log of group %d ends before its record's time", id))
}

// An entrySource passes the entries of a log to an entryVisitor, some at a time.
type (
	entrySource  func(entryVisitor) error
	entryVisitor func([]raft.Entry) error
)

// storedEntries reads the log of a group from the location. All bytes are also written to progress, which counts them.
func (m *ReplayedCluster) storedEntries(ctx context.Context, g *Group, progress io.Writer) entrySource {
	return func(do entryVisitor) error {
		for _, part := range g.Log {
			stream := m.repo.Read(ctx, part)
			err := decodeEntries(io.TeeReader(stream, progress), do)
			stream.Close()
			if err != nil {
				return err
			}
		}
		return nil
	}
}

func decodeEntries(log io.Reader, do entryVisitor) error {
	for in := bufio.NewReader(log); ; {
		entries, err := readEntries(in)
		if err != nil || len(entries) == 0 {
			return err
		}
		if err := do(entries); err != nil {
			return err
		}
	}
}

// IsPermanent reports whether an error of a ReplayedCluster or a Target is permanent.
func IsPermanent(err error) bool {
	return errors.As(err, new(finalError)) || errors.Is(err, ErrOtherCluster) ||
		errors.Is(err, raft.ErrNewerVersion) || errors.Is(err, errNewerRecord)
}
