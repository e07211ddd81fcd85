package backup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/rebuild"
)

// ErrGap means that the archive does not continue from a Mirror's position. A new Mirror may get past the gap.
var ErrGap = errors.New("the archive has a gap")

// catchUpBytes is how much log a Mirror applies at once, so that the changes fit into memory. A record may exceed it.
const catchUpBytes = 32 << 20

// backupAheadMin is how many milliseconds a whole backup must be ahead of a Mirror to justify rebuilding the Mirror.
const backupAheadMin = 10_000

// Mirror is a local reconstruction of a cluster that keeps up with an archive. It is not settled, so it may contain
// incomplete transactions.
type Mirror struct {
	*rebuild.Cluster
	// Last is the record whose cut the mirror has reached.
	Last *Record

	from *repository.Repository
	dir  string
	tail *tail
	// waiting holds the records after Last, sorted by cut.
	waiting []*Record
	logs    map[raft.GroupID]*mirroredLog
	// torn is true if applying a record has failed, so that the groups are at different cuts.
	torn bool
}

// mirroredLog is a Mirror's position in the log of a group.
type mirroredLog struct {
	// ahead holds the entries that were read, but come after the cut.
	ahead []raft.Entry
	// last is the index of the last entry that was read.
	last uint64
	// ended is true if the group was removed after that entry.
	ended bool
}

// OpenMirror rebuilds a cluster as of its latest record, or returns ErrGap. It makes dir, and Close removes it.
func OpenMirror(ctx context.Context, from *repository.Repository, cluster, dir string,
	progress Progress) (*Mirror, error) {
	records, err := Records(ctx, from)
	if err != nil {
		return nil, err
	}
	return openMirror(ctx, from, cluster, records, dir, progress)
}

// openMirror is like OpenMirror, but uses only the given records, which must be sorted by cut.
func openMirror(ctx context.Context, from *repository.Repository, cluster string, records []*Record, dir string,
	progress Progress) (*Mirror, error) {
	own := Of(cluster, records)
	if len(own) == 0 {
		return nil, fmt.Errorf("%s has %w of cluster %s yet", from, errNoArchive, cluster)
	}
	// Do not fall back to an earlier cut. The mirror would find no new records, and so appear to be up to date.
	latest := own[len(own)-1]
	p, err := At(own, latest.Cut)
	if err != nil {
		return nil, fmt.Errorf("%w before record %s, which only a new backup can close", ErrGap, latest.Name)
	}
	m := &Mirror{from: from, dir: dir, logs: make(map[raft.GroupID]*mirroredLog)}
	m.Last = own[slices.IndexFunc(own, func(r *Record) bool { return r.Cut >= p.Cut })]
	if n := m.Last.Shards; n == 0 || n&(n-1) != 0 {
		return nil, fmt.Errorf("backup %s has %d shards: %w", m.Last.Name, n, repository.ErrDamaged)
	}
	var names []string
	for _, r := range records {
		names = append(names, r.Name)
	}
	m.tail = newTail(from, cluster, names)
	if m.Cluster, err = rebuild.Open(dir, p.Cut); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	if err := m.install(ctx, p, progress); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot rebuild the cluster up to record %s: %w", m.Last.Name, err),
			m.Close())
	}
	return m, nil
}

// Close frees what the mirror has stored.
func (m *Mirror) Close() error { return errors.Join(m.Cluster.Close(), os.RemoveAll(m.dir)) }

func (m *Mirror) install(ctx context.Context, p *Plan, progress Progress) error {
	b := &builder{from: m.from, to: m.Cluster, read: meter{progress: progress, parts: 1}}
	b.read.measure(p.Bytes)
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(groupsAtOnce)
	for i := range p.groups {
		g := &p.groups[i]
		log := new(mirroredLog)
		m.logs[raft.GroupID(g.ID)] = log
		all.Go(func() error {
			if err := b.begin(ctx, g); err != nil {
				return err
			}
			return m.applyLog(g, log, m.storedEntries(ctx, g, &b.read))
		})
	}
	return all.Wait()
}

// CatchUp applies new records, and reports whether there were any. It may leave some for the next call. If all is true,
// it lists every record, and returns false only if the location has nothing newer.
//
// If the location fails, the mirror stays at the cut of Last. After ErrGap no further call will succeed.
func (m *Mirror) CatchUp(ctx context.Context, all bool) (bool, error) {
	if err := m.poll(ctx, all); err != nil {
		return false, err
	}
	if len(m.waiting) > 0 && !slices.ContainsFunc(m.waiting, m.continues) && !all {
		// List all records, because the missing ones may just have been joined under another name.
		if err := m.poll(ctx, true); err != nil {
			return false, err
		}
	}
	before := m.Last
	for bytes := int64(0); len(m.waiting) > 0 && bytes < catchUpBytes; {
		i := slices.IndexFunc(m.waiting, m.continues)
		if i < 0 && m.Last != before {
			break
		}
		if i < 0 {
			return false, fmt.Errorf("%w after %s", ErrGap, TimeText(m.Last.Time().UnixMilli()))
		}
		r := m.waiting[i]
		if err := m.apply(ctx, r); err != nil {
			return false, fmt.Errorf("record %s: %w", r.Name, err)
		}
		m.Last = r
		bytes += r.Bytes
		m.waiting = slices.DeleteFunc(m.waiting, func(w *Record) bool { return w.Cut <= r.Cut || w.isConcurrentBackup(r) })
	}
	return m.Last != before, nil
}

// IsBehind reports whether CatchUp has left records for its next call.
func (m *Mirror) IsBehind() bool { return len(m.waiting) > 0 }

// isConcurrentBackup reports whether r is a separate backup that is less than backupAheadMin ahead of last.
func (r *Record) isConcurrentBackup(last *Record) bool {
	return !r.Archived && r.Cut < last.Cut+backupAheadMin
}

// poll adds new records to m.waiting.
func (m *Mirror) poll(ctx context.Context, all bool) error {
	records, err := m.tail.next(ctx, all)
	for _, r := range records {
		if r.Cut > m.Last.Cut && !r.isConcurrentBackup(m.Last) {
			m.waiting = append(m.waiting, r)
		}
	}
	slices.SortStableFunc(m.waiting, func(a, b *Record) int { return cmp.Compare(a.Cut, b.Cut) })
	return err
}

// continues reports whether a record continues the log of every group from the mirror's position.
func (m *Mirror) continues(r *Record) bool {
	known := 0
	for i := range r.Groups {
		g, log := &r.Groups[i], m.logs[raft.GroupID(r.Groups[i].ID)]
		switch {
		case g.State.Bytes > 0, log == nil && g.After != 0:
			return false
		case log == nil:
		case g.After > log.last, g.Last < log.last:
			return false
		case !log.ended:
			known++
		}
	}
	for _, log := range m.logs {
		if !log.ended {
			known--
		}
	}
	return known == 0 && r.Shards == m.Last.Shards
}

// apply advances all groups to the cut of r, for which continues must be true. It is safe to repeat.
func (m *Mirror) apply(ctx context.Context, r *Record) error {
	logs, err := downloadLogs(ctx, m.from, r, m.dir)
	if isDamage(err) {
		return broken(err)
	}
	if err != nil {
		return err
	}
	defer logs.close()
	if err := m.applyDownload(r, logs); err != nil {
		m.torn = true
		return broken(err)
	}
	return nil
}

func (m *Mirror) applyDownload(r *Record, logs *download) error {
	m.Advance(r.Cut)
	groups := make(map[raft.GroupID]*Group)
	for i := range r.Groups {
		id := raft.GroupID(r.Groups[i].ID)
		groups[id] = &r.Groups[i]
		if m.logs[id] == nil {
			if err := m.Found(id); err != nil {
				return broken(err)
			}
			m.logs[id] = new(mirroredLog)
		}
	}
	var all errgroup.Group
	all.SetLimit(marksAtOnce)
	for id, log := range m.logs {
		g := cmp.Or(groups[id], &Group{ID: uint64(id), Ended: true})
		all.Go(func() error { return m.applyLog(g, log, logs.entries(g.ID)) })
	}
	return all.Wait()
}

// broken wraps err in ErrGap, to show that the mirror can no longer be used.
func broken(err error) error {
	if errors.Is(err, ErrGap) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrGap, err)
}

// applyLog applies the log of a group up to the cut, and keeps the entries after it.
func (m *Mirror) applyLog(g *Group, log *mirroredLog, source entrySource) error {
	id := raft.GroupID(g.ID)
	passed := false
	apply := func(entries []raft.Entry) (err error) {
		for _, e := range entries {
			if uint64(e.Index) > log.last {
				log.ahead = append(log.ahead, e)
				log.last = uint64(e.Index)
			}
		}
		if passed {
			return nil
		}
		if passed, err = m.Apply(id, log.ahead); err != nil {
			return broken(err)
		}
		applied := m.Applied(id)
		log.ahead = slices.DeleteFunc(log.ahead, func(e raft.Entry) bool { return e.Index <= applied })
		return nil
	}
	err := apply(nil)
	if err == nil {
		err = source(apply)
	}
	log.last = max(log.last, uint64(m.Applied(id)))
	log.ended = err == nil && g.Ended || log.ended
	switch {
	case isDamage(err):
		return broken(err)
	case err != nil, passed:
		return err
	case g.Ended:
		return m.End(id)
	}
	return broken(fmt.Errorf("the log of group %d ends before its record's time", id))
}

// An entrySource passes the entries of a log to an entryVisitor, some at a time.
type (
	entrySource  func(entryVisitor) error
	entryVisitor func([]raft.Entry) error
)

// storedEntries reads the log of a group from the location. All bytes are also copied to read.
func (m *Mirror) storedEntries(ctx context.Context, g *Group, read io.Writer) entrySource {
	return func(do entryVisitor) error {
		for _, part := range g.Log {
			stream := m.from.Read(ctx, part)
			err := decodeEntries(io.TeeReader(stream, read), do)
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
