package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/flow/stride"
	"github.com/flotilla-kv/flotilla/raft"
)

// logPause is how often a group is polled for new log entries. The interval grows by logPause for every
// groupsPerLogPause groups. It is capped at logPauseMax, because nodes retain the log only briefly after a poll.
const (
	logPause          = 250 * time.Millisecond
	logPauseMax       = 5 * time.Second
	groupsPerLogPause = 200
)

// copier copies one Raft group into the repository, for a backup or an archive: a state (a snapshot), and then the log after
// it, until its context ends. When the backup has chosen its cut, the point in time that it represents, the copier seals the
// log: it closes the stream so far, and starts another.
type copier struct {
	replicas
	clusterID string
	repo      *repository.Repository
	lock      *stateLock

	// resumePoints lists log positions from which the copy can continue without a new state. They are tried in order.
	resumePoints []logEnd
	// isArchive is true if the copied data must be kept when the group is removed.
	isArchive bool
	// pollPause is the interval between polls of the log. See logPause.
	pollPause time.Duration
	// wake interrupts the pause between polls. Its capacity is 1.
	wake chan struct{}
	pace *rate.Limiter
	// timeout and stride apply to reads of the log.
	timeout adaptiveTimeout
	stride  stride.Stride
	// markReplicas sends the marks of cuts. It has its own shard map, so that a mark never refreshes the map that reads
	// use. The copier must keep reading from replicas that the latest map no longer lists.
	markReplicas replicas

	// statusMu guards the fields below.
	statusMu sync.Mutex
	// copied is the data copied since the last call of takeSealed.
	copied   Group
	progress copyStatus
	// sealAt is the index at which the current log stream must be sealed, or 0.
	sealAt uint64
}

// logEnd is the last entry of a log that was copied before.
type logEnd struct{ index, term uint64 }

// copyStatus is the progress of a group's copy.
type copyStatus struct {
	// attempt counts how often the copy has started over.
	attempt int
	// hasState is true once the state is copied, or if none is needed.
	hasState bool
	// sealed is true if copier.copied contains the log through copier.sealAt.
	sealed bool
	// removed is true if the group no longer exists and its copy was discarded.
	removed bool
	// ended is true if the group no longer exists and its whole log was copied.
	ended bool
	// leaving is true if the group was gone when the cut was marked, so the copy is about to end.
	leaving bool
	// bytes is how much of the state has been copied.
	bytes int64
}

func newCopier(cluster Cluster, clusterID string, id raft.GroupID, repo *repository.Repository) *copier {
	return &copier{replicas: replicas{cluster: cluster, id: id}, clusterID: clusterID, repo: repo, copied: Group{ID: uint64(id)}, pollPause: logPause, wake: make(chan struct{}, 1),
		markReplicas: replicas{cluster: cluster, id: id}, stride: stride.New(logPageBytes, logPageBytesMax)}
}

func (c *copier) status() copyStatus {
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	return c.progress
}

// seal asks the copier to close its current log stream once it has reached the given index. A sealed stream is
// complete, and can become part of a record.
func (c *copier) seal(index uint64) {
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	c.sealAt = index
	c.progress.sealed = false
	wakeup.Send(c.wake)
}

// markLeaving notes that the group was gone when the cut was marked.
func (c *copier) markLeaving() {
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	c.progress.leaving = true
}

// errRestarted means that a copy had to start over after it was found complete.
var errRestarted = errors.New("the log was lost at the last moment: run the command again")

// takeSealed returns the data sealed since the last call. It fails if the copy has started over since the given
// attempt.
func (c *copier) takeSealed(attempt int) (Group, error) {
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	isUnsealed := !c.progress.sealed && !c.progress.ended
	if c.progress.attempt != attempt || isUnsealed {
		return Group{}, fmt.Errorf("group %d: %w", c.id, errRestarted)
	}
	g := c.copied
	c.copied = Group{ID: g.ID, After: g.Last, Last: g.Last, LastTerm: g.LastTerm, Ended: g.Ended}
	return g, nil
}

// run copies until ctx ends or the group is removed. It starts over if the required log has been compacted.
func (c *copier) run(ctx context.Context) error {
	for {
		// copy returns nil if it has reached the end of a removed group's log.
		err := c.copy(ctx)
		if !errors.Is(err, errLogGone) && !errors.Is(err, errGroupGone) {
			return err
		}
		removed := errors.Is(err, errGroupGone)
		c.statusMu.Lock()
		c.copied = Group{ID: uint64(c.id)}
		c.sealAt = 0
		c.progress = copyStatus{attempt: c.progress.attempt + 1, removed: removed}
		c.statusMu.Unlock()
		if removed {
			return nil
		}
	}
}

// copy continues the log from the next position in c.resumePoints. If there is none, it follows the log from the
// current index, and concurrently copies a state that is at least as recent.
func (c *copier) copy(ctx context.Context) error {
	if len(c.resumePoints) > 0 {
		end := c.resumePoints[0]
		c.resumePoints = c.resumePoints[1:]
		c.setLogStart(end.index, true /* hasState */)
		return c.follow(ctx, end.index, end.term)
	}
	var startIndex uint64
	err := c.tryEach(ctx, func(replica flotillav1.BackupClient) error {
		// Read beyond the end of the log, only to learn the replica's applied index.
		r, err := c.readLog(ctx, replica, math.MaxInt64, 0 /* term */)
		startIndex = r.GetApplied()
		return err
	})
	if err != nil {
		return err
	}
	c.setLogStart(startIndex, false /* hasState */)
	tasks, ctx := errgroup.WithContext(ctx)
	tasks.Go(func() error { return c.follow(ctx, startIndex, 0 /* term */) })
	tasks.Go(func() error {
		return c.lock.during(ctx, func() error {
			return c.tryEach(ctx, func(replica flotillav1.BackupClient) error { return c.copyState(ctx, replica, startIndex) })
		})
	})
	return tasks.Wait()
}

// setLogStart records the index after which the log is copied.
func (c *copier) setLogStart(afterIndex uint64, hasState bool) {
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	c.copied.After = afterIndex
	c.copied.Last = afterIndex
	c.progress.hasState = hasState
}

func (c *copier) readLog(ctx context.Context, replica flotillav1.BackupClient, afterIndex, term uint64) (*flotillav1.ReadLogResponse, error) {
	q := &flotillav1.ReadLogRequest{ClusterId: c.clusterID, Group: uint64(c.id), After: afterIndex, Term: term}
	q.BytesMax = uint32(c.stride.Bytes())
	if c.timeout > 0 {
		// Request fewer entries at a time after timeouts. This also shortens the time for which nodes must hold the
		// log.
		q.BytesMax = max(uint32(logPageBytes)>>c.timeout, logPageBytesMin)
	}
	var r *flotillav1.ReadLogResponse
	err := c.timeout.call(ctx, CallTimeout, func(ctx context.Context) (err error) {
		began := time.Now()
		r, err = replica.ReadLog(ctx, q)
		c.stride.Observe(time.Since(began), proto.Size(r))
		return err
	})
	return r, err
}

// The requested response size starts from logPageBytes. On a distant link it grows to logPageBytesMax, the most that
// nodes send. After timeouts it is logPageBytes, halved for each doubling of the timeout, down to logPageBytesMin.
const (
	logPageBytes    = 1 << 20
	logPageBytesMin = 16 << 10
	logPageBytesMax = 4 << 20
)

// copyState copies the state of a replica that has applied the entries through startIndex.
func (c *copier) copyState(ctx context.Context, replica flotillav1.BackupClient, startIndex uint64) error {
	ctx, cancel := context.WithCancel(ctx)
	out := c.repo.NewStream(ctx)
	defer out.Close()
	defer cancel()
	// Reset the progress of any earlier attempt at another replica.
	c.setCopiedBytes(0)
	pieces, err := replica.ReadState(ctx, &flotillav1.ReadStateRequest{ClusterId: c.clusterID, Group: uint64(c.id)})
	if err != nil {
		return err
	}
	var mark *flotillav1.StateMark
	var brokenKeys [][]byte
	for copied := int64(0); ; {
		piece, err := pieces.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		if mark == nil {
			mark = piece.GetMark()
			if mark.GetIndex() < startIndex {
				return fmt.Errorf("the replica lags: it has applied %d entries of %d", mark.GetIndex(), startIndex)
			}
		}
		brokenKeys = piece.GetBrokenKeys()
		if _, err := out.Write(piece.GetData()); err != nil && ctx.Err() == nil {
			return repositoryError{err}
		}
		copied += int64(len(piece.GetData()))
		c.setCopiedBytes(copied)
		if err := waitForBytes(ctx, c.pace, len(piece.GetData())); err != nil {
			return err
		}
	}
	state, err := out.Close()
	if err != nil {
		return repositoryError{err}
	}
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	c.copied.Index = mark.GetIndex()
	c.copied.Term = mark.GetTerm()
	c.copied.Membership = mark.GetMembership()
	c.copied.State = state
	c.copied.brokenKeys = brokenKeys
	c.copied.HasBrokenValues = len(brokenKeys) > 0
	c.progress.hasState = true
	return nil
}

// setCopiedBytes records how much of the state is copied.
func (c *copier) setCopiedBytes(bytes int64) {
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	c.progress.bytes = bytes
}

// follow copies the log after an index until ctx ends. term is the term of the entry at that index, or 0 if unknown.
func (c *copier) follow(ctx context.Context, afterIndex, term uint64) error {
	ctx, cancel := context.WithCancel(ctx)
	out := c.repo.NewUnsharedStream(ctx)
	defer func() {
		cancel()
		out.Close()
	}()
	var (
		// lastReadAt is when the last read started.
		lastReadAt time.Time
		// isCaughtUp is true if the last read reached the replica's applied index.
		isCaughtUp bool
		// hasNoShards is true if the group had no shards at the last read. If a removed group still had shards, the
		// replica was lagging or more entries followed, so the log may be incomplete.
		hasNoShards bool
		// sealAtLastRead is the value of c.sealAt at the last read.
		sealAtLastRead uint64
	)
	for {
		c.statusMu.Lock()
		sealAt := c.sealAt
		// Read at least once after the request to seal, because a recovered group may have a different log now.
		shouldSeal := sealAt != 0 && afterIndex >= sealAt && sealAt == sealAtLastRead && !c.progress.sealed
		// The log goes back if the group was recovered from a lagging replica.
		wentBack := sealAt != 0 && sealAt < c.copied.After && !c.progress.sealed
		c.statusMu.Unlock()
		if wentBack {
			return errLogGone
		}
		if shouldSeal {
			if err := c.endPart(out, afterIndex, term); err != nil {
				return err
			}
			out = c.repo.NewUnsharedStream(ctx)
		}
		began := time.Now()
		answer, err := c.entriesAfter(ctx, afterIndex, term, sealAt)
		if errors.Is(err, errGroupGone) && c.isArchive && isCaughtUp && hasNoShards && afterIndex >= sealAt && began.Sub(lastReadAt) < removedGroupRetention {
			return c.endRemovedLog(out, afterIndex, term)
		}
		if err != nil {
			return err
		}
		lastReadAt = began
		sealAtLastRead = sealAt
		c.resumePoints = nil
		for _, e := range answer.GetEntries() {
			if _, err := protodelim.MarshalTo(out, e); err != nil {
				return err
			}
			afterIndex, term = e.GetIndex(), e.GetTerm()
		}
		isCaughtUp = afterIndex >= answer.GetApplied()
		hasNoShards = !answer.GetHasShards()
		if isCaughtUp {
			select {
			case <-time.After(c.pollPause):
			case <-c.wake:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}

// removedGroupRetention is how long a node keeps the replica of a removed group for a backup that lacks its last
// entries. It is multiraft.FollowedFor.
const removedGroupRetention = 10 * time.Second

// endRemovedLog ends the log of a group that was removed.
func (c *copier) endRemovedLog(part *repository.StreamWriter, last, term uint64) error {
	if !c.status().hasState {
		// The group was removed while its state was being copied.
		return errGroupGone
	}
	if err := c.endPart(part, last, term); err != nil {
		return err
	}
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	c.copied.Ended = true
	c.progress.ended = true
	return nil
}

// endPart closes a log stream, and adds it to the copied data.
func (c *copier) endPart(part *repository.StreamWriter, last, term uint64) error {
	log, err := part.Close()
	if err != nil {
		return err
	}
	c.statusMu.Lock()
	defer c.statusMu.Unlock()
	if log.Bytes > 0 {
		c.copied.Log = append(c.copied.Log, log)
	}
	c.copied.Last = last
	c.copied.LastTerm = term
	c.progress.sealed = last >= c.sealAt
	return nil
}

// entriesAfter reads the entries after an index, from a replica whose applied index is at least appliedMin.
func (c *copier) entriesAfter(
	ctx context.Context, afterIndex, term, appliedMin uint64,
) (answer *flotillav1.ReadLogResponse, err error) {
	err = c.tryEach(ctx, func(replica flotillav1.BackupClient) (err error) {
		answer, err = c.readLog(ctx, replica, afterIndex, term)
		switch {
		case err != nil:
			return err
		case answer.GetGone():
			return errLogGone
		case answer.GetApplied() < appliedMin:
			return fmt.Errorf("the replica lags: it has applied %d entries of %d", answer.GetApplied(), appliedMin)
		}
		return nil
	})
	return answer, err
}
