package importer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// holdEvery is how often an import advances the cluster's clock, which it holds back so that no key expires early.
const holdEvery = time.Second

// FromServer imports from a running Redis or Redis Cluster as a replica would: it loads a full copy from each master, and
// then applies the replication streams. Keys called positions store the progress, so that it can resume an interrupted
// import. It returns nil when another command has finished the import.
func (im *Import) FromServer(ctx context.Context, source remote.Server) error {
	probe, err := tempFile(im.options.TempDir)
	if err != nil {
		return err
	}
	probe.Close()
	masters, err := dialMasters(ctx, source)
	if err != nil {
		return err
	}
	defer closeMasters(masters)
	for _, m := range masters {
		im.note("Importing from %v", m)
	}
	if err := im.checkSource(masters); err != nil {
		return err
	}
	im.source = source
	if err := im.closeCluster(ctx, time.UnixMilli(earliest(masters))); err != nil {
		return err
	}
	if err := im.checkResume(ctx, masters); err != nil {
		return err
	}
	if im.target.IsComplete {
		// The positions may be gone, and nothing else says which server was imported.
		im.note("WARNING: this run has imported nothing from %s. It only opens the cluster, which has the keys of "+
			"an earlier import, possibly from another server", source.Addr)
		return im.open(ctx)
	}
	if err := im.awaitOldImport(ctx, masters); err != nil {
		return err
	}
	if err = im.giveUp(ctx, im.follow(ctx, source, masters)); errors.Is(err, errEnded) {
		return nil
	}
	return err
}

// checkResume fails if the cluster has a copy from other masters. It comes before the positions are claimed, so that a
// wrong address does not end a running import, which may still have writes to apply.
func (im *Import) checkResume(ctx context.Context, masters []*master) error {
	positions, err := im.positions.readAll(ctx)
	if err != nil || positions[0].isCopying() {
		return err
	}
	if err = checkMasters(masters, positions); err == nil && !positions[0].sealed {
		err = im.refuseForks(masters, positions)
	}
	if err == nil {
		return nil
	}
	if positions[0].sealed {
		// The other run was complete, and any process that notices this must open the cluster.
		return cmp.Or(im.open(ctx), fmt.Errorf("%w. It is open now, and this run has imported nothing", errOtherRun))
	}
	switch isFollowing, checkErr := im.stillFollows(ctx); {
	case checkErr != nil:
		return checkErr
	case isFollowing:
		// This process may be unable to reach the real source, and must not conclude that it is lost.
		return fmt.Errorf("%w. Another import is running: check the addresses of the source and of the cluster", err)
	}
	advice := startOverAdvice
	knownAddrs := rememberedAddrs(positions)
	if len(knownAddrs) > 0 && !slices.ContainsFunc(masters, func(m *master) bool { return slices.Contains(knownAddrs, m.server.Addr) }) {
		advice = "This cluster imports from " + positions[0].sourceURL() + ": check the addresses of the source and of the cluster"
	}
	return cmp.Or(im.adviseToKeep(ctx, err, positions), fmt.Errorf("%w. %s", err, advice))
}

// earliest returns the earliest of the masters' clock readings.
func earliest(masters []*master) int64 {
	earliestTime := int64(math.MaxInt64)
	for _, m := range masters {
		earliestTime = min(earliestTime, m.sample.sourceTime)
	}
	return earliestTime
}

// follow keeps the cluster in step with the source until something fails. It copies again if that may help.
func (im *Import) follow(ctx context.Context, source remote.Server, masters []*master) error {
	positions, err := im.positions.claim(ctx)
	if err != nil {
		return err
	}
	if positions[0].isCopying() {
		err = im.runStreams(ctx, masters, nil)
	} else if err = checkLayout(masters, positions); err == nil {
		im.note("Continuing an earlier import")
		err = im.runStreams(ctx, masters, positions)
	}
	for hasRecurred := false; ; {
		var copyErr copyAgainError
		if !errors.As(err, &copyErr) {
			return err
		}
		if copyErr.isLikelyToRecur && hasRecurred {
			return err
		}
		hasRecurred = hasRecurred || copyErr.isLikelyToRecur
		if masters, err = im.redial(ctx, source); err != nil {
			return fmt.Errorf("%v, and %w", copyErr, err)
		}
		if err = im.checkReplace(ctx, masters); err != nil {
			closeMasters(masters)
			return err
		}
		im.note("Copying again, because %v", copyErr)
		err = im.runStreams(ctx, masters, nil)
	}
}

// checkReplace returns an error if new copies from these masters must not replace the cluster's complete copy.
func (im *Import) checkReplace(ctx context.Context, masters []*master) error {
	positions, err := im.positions.readAll(ctx)
	if err != nil || positions[0].isCopying() {
		return err
	}
	err = checkLayout(masters, positions)
	for i := 0; i < len(masters) && err == nil; i++ {
		if i < len(im.streams) {
			// Prefer the lagMeter's time, because the position's time does not advance while the source is idle.
			if reading := im.streams[i].lagMeter.read(time.Now()); !reading.isEstimate {
				positions[i].Time = max(positions[i].Time, reading.sourceTime)
			}
		}
		err = masters[i].checkMayReplace(positions[i])
	}
	if err != nil {
		return err
	}
	return cmp.Or(im.refuseForks(masters, positions), im.checkEvictions(masters, positions))
}

// redial connects to the masters again. If the node that the operator has named fails, it tries the other known masters.
func (im *Import) redial(ctx context.Context, source remote.Server) (masters []*master, err error) {
	masters, err = dialMasters(ctx, source)
	// No lock is needed, because only this goroutine changes im.streams.
	for _, s := range im.streams {
		if server, _ := s.masterAndStart(); err != nil && server.Addr != source.Addr {
			masters, err = dialMasters(ctx, server)
		}
	}
	return masters, err
}

// runStreams runs all streams until one fails. They resume at the positions in resumeAt, or start with a new copy if
// that is nil.
func (im *Import) runStreams(ctx context.Context, masters []*master, resumeAt []position) error {
	streams := make([]*stream, len(masters))
	for i, m := range masters {
		s := im.newStream(i, m)
		defer s.spool.close()
		streams[i] = s
		if resumeAt != nil {
			age := time.Duration(m.sample.sourceTime-resumeAt[i].Time) * time.Millisecond
			s.start = resumeAt[i].point()
			s.lagMeter.lastAppliedSample = sample{sourceTime: resumeAt[i].Time, localTime: m.sample.localTime.Add(-age)}
			s.servers = m.addToServers(resumeAt[i].Servers)
			if resumeAt[i].Evictions.Server == "" || im.options.AcceptLoss {
				resumeAt[i].Evictions = im.countEvictions(resumeAt[i].Evictions, m)
			}
		}
	}
	im.mu.Lock()
	im.stage = Starting
	im.streams = streams
	im.mu.Unlock()
	defer closeMasters(masters)
	loops, ctx := errgroup.WithContext(ctx)
	loops.Go(func() error { return im.advanceClock(ctx, streams) })
	loops.Go(func() (err error) {
		if resumeAt == nil {
			if resumeAt, err = im.copy(ctx, loops, masters, streams); err != nil {
				return err
			}
		} else {
			closeMasters(masters)
			for _, s := range streams {
				loops.Go(func() error { return drain(ctx, streams, s.receive(ctx, nil)) })
			}
		}
		im.begin(Following, 0)
		for i, s := range streams {
			s.lagMeter.apply(resumeAt[i].Offset)
			loops.Go(func() error { return drain(ctx, streams, s.measure(ctx)) })
			loops.Go(func() error { return s.apply(ctx, resumeAt[i]) })
		}
		return nil
	})
	return loops.Wait()
}

// advanceClock periodically advances the held clock, and reports the lag to the cluster.
func (im *Import) advanceClock(ctx context.Context, streams []*stream) error {
	for hasReportedInStep := false; ; {
		status := im.Status()
		clockLimit := int64(math.MaxInt64)
		isEstimate := false
		for _, s := range streams {
			r := s.lagMeter.read(time.Now())
			clockLimit = min(clockLimit, r.sourceTime-backup.ClockMargin.Milliseconds())
			isEstimate = isEstimate || r.isEstimate
		}
		if status.Stage != Following {
			// Keep the clock still, because the cluster may have the keys of an earlier copy.
			clockLimit = 0
		}
		if err := im.target.HoldClock(ctx, clockLimit, status.Lag); err != nil {
			return err
		}
		if !hasReportedInStep && !isEstimate && status.Lag < lagMax {
			hasReportedInStep = true
			im.note("In step with the source: flotilla import finish switches over")
		}
		if err := tick.Sleep(ctx, holdEvery); err != nil {
			return err
		}
	}
}

// copy fills the cluster with a copy from each master, and returns the resulting positions. It starts the receiving
// goroutines in the errgroup loops. The cluster's old keys are deleted only after all copies have been checked.
func (im *Import) copy(ctx context.Context, loops *errgroup.Group, masters []*master,
	streams []*stream) ([]position, error) {
	began := time.Now()
	positions, err := im.positions.readAll(ctx)
	if err != nil {
		return nil, err
	}
	isSecondCopy := !positions[0].isCopying()
	if isSecondCopy {
		removeSpares(im.sparesOf(masters))
	}
	dumps := make([]*dump, len(masters))
	for i, m := range masters {
		dumps[i] = &dump{name: "the copy from " + m.server.Addr, time: m.sample.sourceTime, slots: m.slots, isSpare: isSecondCopy}
		defer dumps[i].close()
	}
	next, err := im.fetchAll(ctx, loops, masters, streams, dumps)
	if err == nil {
		err = im.check(ctx, dumps)
	}
	if err == nil {
		positions, err = im.prepareReplace(ctx, masters, streams, next)
	}
	switch {
	case err != nil:
		removeSpares(sparesIn(dumps))
		return nil, err
	case isSecondCopy:
		im.note("Replacing the cluster's keys. If this is interrupted and the source is lost, run flotilla import %s",
			strings.Join(sparesIn(dumps), " "))
	}
	positions, counts, err := im.replace(ctx, positions, dumps)
	if err != nil {
		return nil, err
	}
	for i := range next {
		next[i].Database = dumps[i].database
	}
	if positions, err = im.positions.swap(ctx, positions, next); err == nil {
		im.note("Copied %v in %v", counts, time.Since(began).Round(100*time.Millisecond))
		removeSpares(im.sparesOf(masters))
		im.warnOfSpares()
	}
	return positions, err
}

// fetchAll receives the copies of all masters, and returns the positions at which their streams begin.
func (im *Import) fetchAll(ctx context.Context, loops *errgroup.Group, masters []*master, streams []*stream,
	dumps []*dump) ([]position, error) {
	im.begin(Receiving, 0)
	next := make([]position, len(masters))
	fetches, fetchCtx := errgroup.WithContext(ctx)
	for i, m := range masters {
		fetches.Go(func() error {
			link, err := im.fetch(fetchCtx, m, dumps[i])
			if err == nil {
				next[i] = position{ID: link.ID, cursor: cursor{Offset: link.Offset}, Time: m.sample.sourceTime,
					Slots: m.slots.ranges(), Servers: streams[i].knownServers(), TLS: m.server.TLS != nil}
				streams[i].setStart(link.Point)
				loops.Go(func() error { return drain(ctx, streams, streams[i].receive(ctx, link)) })
			}
			return err
		})
	}
	return next, fetches.Wait()
}

// prepareReplace returns the present positions, and carries their counts of evictions over to the next ones. It fails
// if a second copy may lack keys of the first, because a master has evicted them while it prepared the copy.
func (im *Import) prepareReplace(ctx context.Context, masters []*master, streams []*stream,
	next []position) ([]position, error) {
	current, err := im.positions.readAll(ctx)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(current, func(p position) bool { return p.RunID != im.positions.runID }) {
		return nil, errOtherImporter
	}
	for i := 0; i < len(masters) && err == nil; i++ {
		if i < len(current) {
			next[i].Evictions = current[i].Evictions
			hasMissedWrites := !current[i].isCopying() && masters[i].missingBytes(current[i]) > 0
			next[i].HasDiscardedWrites = current[i].HasDiscardedWrites || hasMissedWrites
		}
		next[i].Evictions = im.countEvictions(next[i].Evictions, masters[i])
		if !current[0].isCopying() {
			guard := evictionGuard{stream: streams[i], evictionCounts: next[i].Evictions}
			err = guard.check(ctx)
			guard.close()
		}
	}
	return current, err
}

// fetch starts replication on a master's connection, and receives its copy.
func (im *Import) fetch(ctx context.Context, m *master, d *dump) (*remote.Link, error) {
	f, err := im.createCopyFile(m, d)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	link, err := m.conn.Sync(ctx, remote.Point{}, m.isValkey())
	if errors.As(err, new(*remote.Error)) {
		return nil, fmt.Errorf("%w (if the server cannot allow replicas, import an RDB file)", err)
	}
	if err == nil {
		err = link.ReadCopy(ctx, countedFile{f, im}, func(bytes int64) { im.total.Add(bytes) })
	}
	if err == nil && d.isSpare {
		if err = f.Sync(); err != nil {
			err = fmt.Errorf("%w: %w", errTemp, err)
		}
	}
	switch {
	case err == nil:
		return link, d.mapFile(f)
	case errors.Is(err, errTemp) || ctx.Err() != nil:
		return nil, err
	}
	return nil, copyAgainError{fmt.Errorf("the copy broke off: %w", err), true /* isLikelyToRecur */}
}

// countedFile adds the bytes written to a temporary file to the import's progress.
type countedFile struct {
	file *os.File
	im   *Import
}

func (c countedFile) Write(p []byte) (int, error) {
	n, err := c.file.Write(p)
	c.im.done.Add(int64(n))
	if err != nil {
		return n, fmt.Errorf("%w: %w", errTemp, err)
	}
	return n, nil
}
