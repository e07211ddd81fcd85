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
	"google.golang.org/protobuf/encoding/protodelim"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/backup/repository"
	"github.com/flotilla-kv/flotilla/raft"
)

// logPause is how often a group is asked for new entries of its log. With more than logsOften groups it is less often, but
// nodes keep the log only for a while after they were asked.
const (
	logPause    = 250 * time.Millisecond
	logPauseMax = 5 * time.Second
	logsOften   = 200
)

// copier copies one group: a state, and the log after it, until its context ends.
type copier struct {
	replicas
	clusterID string
	to        *repository.Repository

	resume   []logEnd      // the log after one of them is enough; the first that works
	archive  bool          // when the group is removed, what was copied of it counts
	rest     time.Duration // see logPause
	wake     chan struct{} // ends the rest; capacity 1
	pace     *pace
	slowness slowness // of calls for the log
	marks    replicas // for marks. The copier itself reads on at nodes that the latest map does not have any more

	now    sync.Mutex // guards what follows
	copied Group      // since the last call of takeSealed
	stands standing
	wants  uint64 // the log is to be sealed when it has reached this index
}

// logEnd is the last entry of a log that was copied before.
type logEnd struct{ index, term uint64 }

// standing is how far the copy of a group is.
type standing struct {
	attempt int   // how often it has begun again
	whole   bool  // the state is copied
	sealed  bool  // the log through wants is in copied
	removed bool  // the group does not exist any more, and nothing of it counts
	ended   bool  // the group does not exist any more, and all of its log is copied
	leaves  bool  // the group was gone when the cut was marked: the copy comes to an end too
	bytes   int64 // of the state, so far
}

func newCopier(cluster Cluster, clusterID string, id raft.GroupID, to *repository.Repository) *copier {
	return &copier{replicas: replicas{cluster: cluster, id: id}, clusterID: clusterID, to: to, copied: Group{ID: uint64(id)}, rest: logPause, wake: make(chan struct{}, 1),
		marks: replicas{cluster: cluster, id: id}}
}

func (c *copier) standing() standing {
	c.now.Lock()
	defer c.now.Unlock()
	return c.stands
}

// seal has the log sealed when it has reached an index.
func (c *copier) seal(index uint64) {
	c.now.Lock()
	defer c.now.Unlock()
	c.wants, c.stands.sealed = index, false
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// leaves notes that the group was gone when the cut was marked.
func (c *copier) leaves() {
	c.now.Lock()
	defer c.now.Unlock()
	c.stands.leaves = true
}

// errTorn: a copy was lost after it had been found complete.
var errTorn = errors.New("the log was lost at the last moment: run the command again")

// takeSealed returns what was copied and sealed since the last call, if that is still the given attempt.
func (c *copier) takeSealed(attempt int) (Group, error) {
	c.now.Lock()
	defer c.now.Unlock()
	if c.stands.attempt != attempt || !c.stands.sealed && !c.stands.ended {
		return Group{}, fmt.Errorf("group %d: %w", c.id, errTorn)
	}
	g := c.copied
	c.copied = Group{ID: g.ID, After: g.Last, Last: g.Last, LastTerm: g.LastTerm, Ended: g.Ended}
	return g, nil
}

// run copies until ctx ends, or the group is removed. If the log gets lost, it begins again.
func (c *copier) run(ctx context.Context) error {
	for {
		err := c.copy(ctx) // nil if the group has ended
		if !errors.Is(err, errLogGone) && !errors.Is(err, errGroupGone) {
			return err
		}
		removed := errors.Is(err, errGroupGone)
		c.now.Lock()
		c.copied, c.wants = Group{ID: uint64(c.id)}, 0
		c.stands = standing{attempt: c.stands.attempt + 1, removed: removed}
		c.now.Unlock()
		if removed {
			return nil
		}
	}
}

// copy follows the log from now on. Meanwhile it copies a state that is not older.
func (c *copier) copy(ctx context.Context) error {
	if len(c.resume) > 0 {
		end := c.resume[0]
		c.resume = c.resume[1:]
		c.begins(end.index, true)
		return c.follow(ctx, end.index, end.term)
	}
	var begin uint64
	err := c.ask(ctx, func(from flotillav1.BackupClient) error {
		r, err := c.readLog(ctx, from, math.MaxInt64, 0)
		begin = r.GetApplied()
		return err
	})
	if err != nil {
		return err
	}
	c.begins(begin, false)
	both, ctx := errgroup.WithContext(ctx)
	both.Go(func() error { return c.follow(ctx, begin, 0) })
	both.Go(func() error {
		return c.ask(ctx, func(from flotillav1.BackupClient) error { return c.copyState(ctx, from, begin) })
	})
	return both.Wait()
}

// begins notes that the log is copied from an index on.
func (c *copier) begins(after uint64, whole bool) {
	c.now.Lock()
	defer c.now.Unlock()
	c.copied.After, c.copied.Last, c.stands.whole = after, after, whole
}

func (c *copier) readLog(ctx context.Context, from flotillav1.BackupClient, after, term uint64) (*flotillav1.ReadLogResponse, error) {
	q := &flotillav1.ReadLogRequest{ClusterId: c.clusterID, Group: uint64(c.id), After: after, Term: term}
	if c.slowness > 0 { // smaller pages also keep the time short for which nodes have to hold the log
		q.BytesMax = max(logPageBytes>>c.slowness, logPageBytesMin)
	}
	var r *flotillav1.ReadLogResponse
	err := c.slowness.call(ctx, callTimeout, func(ctx context.Context) (err error) {
		r, err = from.ReadLog(ctx, q)
		return err
	})
	return r, err
}

// Sizes of the log that a copier asks for at once, after calls have taken too long.
const (
	logPageBytes    uint32 = 1 << 20 // before
	logPageBytesMin uint32 = 16 << 10
)

// copyState copies the state of a replica that has applied the entries through begin.
func (c *copier) copyState(ctx context.Context, from flotillav1.BackupClient, begin uint64) error {
	ctx, cancel := context.WithCancel(ctx)
	to := c.to.NewStream(ctx)
	defer to.Close()
	defer cancel()
	c.count(0) // another replica may have begun
	pieces, err := from.ReadState(ctx, &flotillav1.ReadStateRequest{ClusterId: c.clusterID, Group: uint64(c.id)})
	if err != nil {
		return err
	}
	var mark *flotillav1.StateMark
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
			if mark.GetIndex() < begin {
				return fmt.Errorf("the replica lags: it has applied %d entries of %d", mark.GetIndex(), begin)
			}
		}
		if _, err := to.Write(piece.GetData()); err != nil && ctx.Err() == nil {
			return ownError{err}
		}
		copied += int64(len(piece.GetData()))
		c.count(copied)
		if err := c.pace.wait(ctx, len(piece.GetData())); err != nil {
			return err
		}
	}
	state, err := to.Close()
	if err != nil {
		return ownError{err}
	}
	c.now.Lock()
	defer c.now.Unlock()
	c.copied.Index, c.copied.Term, c.copied.Membership, c.copied.State = mark.GetIndex(), mark.GetTerm(), mark.GetMembership(), state
	c.stands.whole = true
	return nil
}

// count notes how much of the state is copied.
func (c *copier) count(bytes int64) {
	c.now.Lock()
	defer c.now.Unlock()
	c.stands.bytes = bytes
}

// follow copies the log after an index until ctx ends.
func (c *copier) follow(ctx context.Context, after, term uint64) error {
	ctx, cancel := context.WithCancel(ctx)
	to := c.to.NewOwnStream(ctx)
	defer func() {
		cancel()
		to.Close()
	}()
	var (
		asked  time.Time // for the last entries
		all    bool      // they had everything until then
		empty  bool      // the group had no shards then; otherwise the replica lags, or more has followed
		looked uint64    // what was wanted then
	)
	for {
		c.now.Lock()
		wants := c.wants
		due := wants != 0 && after >= wants && wants == looked && !c.stands.sealed // a group that was recovered may have another log now
		wentBack := wants != 0 && wants < c.copied.After && !c.stands.sealed       // the group was recovered from a replica that had less
		c.now.Unlock()
		if wentBack {
			return errLogGone
		}
		if due {
			if err := c.endPart(to, after, term); err != nil {
				return err
			}
			to = c.to.NewOwnStream(ctx)
		}
		began := time.Now()
		answer, err := c.entriesAfter(ctx, after, term, wants)
		if errors.Is(err, errGroupGone) && c.archive && all && empty && after >= wants && began.Sub(asked) < keptFor {
			return c.conclude(to, after, term)
		}
		if err != nil {
			return err
		}
		asked, looked = began, wants
		c.resume = nil
		for _, e := range answer.GetEntries() {
			if _, err := protodelim.MarshalTo(to, e); err != nil {
				return err
			}
			after, term = e.GetIndex(), e.GetTerm()
		}
		all, empty = after >= answer.GetApplied(), !answer.GetHasShards()
		if all {
			select {
			case <-time.After(c.rest):
			case <-c.wake:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}

// keptFor is how long a node keeps the replica of a removed group for a backup that lacks its last entries. It is multiraft.FollowedFor.
const keptFor = 10 * time.Second

// conclude ends the log of a group that was removed.
func (c *copier) conclude(part *repository.StreamWriter, last, term uint64) error {
	if !c.standing().whole { // its state was still being copied
		return errGroupGone
	}
	if err := c.endPart(part, last, term); err != nil {
		return err
	}
	c.now.Lock()
	defer c.now.Unlock()
	c.copied.Ended, c.stands.ended = true, true
	return nil
}

// endPart ends a part of the log.
func (c *copier) endPart(part *repository.StreamWriter, last, term uint64) error {
	log, err := part.Close()
	if err != nil {
		return err
	}
	c.now.Lock()
	defer c.now.Unlock()
	if log.Bytes > 0 {
		c.copied.Log = append(c.copied.Log, log)
	}
	c.copied.Last, c.copied.LastTerm, c.stands.sealed = last, term, last >= c.wants
	return nil
}

// entriesAfter asks for the entries after an index, at a replica that has applied those through wants.
func (c *copier) entriesAfter(
	ctx context.Context, after, term, wants uint64,
) (answer *flotillav1.ReadLogResponse, err error) {
	err = c.ask(ctx, func(from flotillav1.BackupClient) (err error) {
		answer, err = c.readLog(ctx, from, after, term)
		switch {
		case err != nil:
			return err
		case answer.GetGone():
			return errLogGone
		case answer.GetApplied() < wants:
			return fmt.Errorf("the replica lags: it has applied %d entries of %d", answer.GetApplied(), wants)
		}
		return nil
	})
	return answer, err
}
