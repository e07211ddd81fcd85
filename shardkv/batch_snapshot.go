package shardkv

import (
	"errors"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/keys/snapshot"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// From feature level 9 on, a program that lists keys runs alone, and reads its listings and its keys from one snapshot. If
// it changes nothing, nothing is compared, so no writer can make it fail. Otherwise its commit compares the keys that it has
// read, as for any program, and some of its listings; see batches.Result.PrepareCommit.

// runOnSnapshot runs and commits a batch whose only program has ReadsSnapshot.
func (b *batchRun) runOnSnapshot() {
	if b.Fetched == nil && b.NeedsFences() && b.fetch() {
		return // The fetch only sets the fences, and then starts the batch again.
	}
	s := b.group.server
	var result batches.Result
	err := s.options.ReadTogether(batches.CrossGroupTimeoutMs*time.Millisecond, snapshot.Scope{}, func(at *snapshot.Snapshot) (err error) {
		result, err = b.runAt(at)
		return err
	})
	b.group.raiseMoment(s.latestMoment.Load())
	failed, isFetch := errors.AsType[fetchError](err)
	switch {
	case errors.Is(err, errRunAgain):
		b.interrupt([]batches.UnfinishedProgram{{Program: b.Programs[0]}})
		b.commitLocally(new(machine.ProgramBatch), nil)
	case isFetch:
		failed.fetch.end()
	case err != nil:
		b.fail(batches.ListingFailed(err))
	default:
		b.interrupt(result.Unfinished)
		b.commit(result, machine.Basis{})
	}
}

// errRunAgain passes a program to its next batch, unless it has timed out.
var errRunAgain = errors.New("the program needs another batch")

// runsWithoutGuess is enough for a program that lists keys, and then reads them and a few others. One that needs more
// probably stops at each key that it lacks, and would take a round trip for each.
const runsWithoutGuess = 4

// runAt repeats the program until it has all the listings and keys that it needs.
func (b *batchRun) runAt(at *snapshot.Snapshot) (none batches.Result, err error) {
	if at == nil {
		return none, errors.New("the node's client does not have feature level 9 yet")
	}
	p, now := b.Programs[0], b.group.programTime()
	b.CrossGroupState = batches.CrossGroupState{Fetched: make(map[string]keyspace.Stored), NeedsSnapshot: true, IsRestarted: true}
	p.Listings = nil
	for run := 0; ; run++ {
		if err := b.fetchAt(at); err != nil {
			return none, err
		}
		b.MayGuess, b.HasGuessed = run >= runsWithoutGuess, false
		result, keys := b.compute(func() int64 { return now })
		if b.HasGuessed {
			result = batches.Result{LacksKeys: true, Unfinished: []batches.UnfinishedProgram{{Program: p, Reason: batches.NextBatch}}}
		}
		if !result.LacksKeys {
			result.PrepareCommit(keys, len(at.Map.Shards))
			return result, nil
		}
		u := result.Unfinished[0]
		needsAll := u.Reason == batches.NeedsListing && (u.Step == nil || !p.TakesStep(*u.Step)) && len(p.Listings) < batches.ListingsMax
		if u.Reason != batches.NextBatch && !needsAll {
			return result, nil
		}
		b.interrupt([]batches.UnfinishedProgram{{Program: p}})
		if hasTimedOut := len(b.rewindPrograms(nil)) == 0; hasTimedOut {
			return none, errRunAgain
		}
		if !needsAll {
			continue
		}
		listed := make(chan error, 1)
		p.List(b.sendAt(at), at.Map, u.Prefix, func(err error) { listed <- err })
		if err := <-listed; errors.Is(err, batches.ErrTooManyKeys) && u.Step != nil && p.TakeSteps() {
			return none, errRunAgain
		} else if err != nil {
			return none, err
		}
	}
}

// sendAt returns a function that sends the reads of a snapshot.
func (b *batchRun) sendAt(at *snapshot.Snapshot) batches.SendFunc {
	return func(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
		if err := at.Mark(q); err != nil {
			done(nil, err)
			return
		}
		b.group.server.options.Send(q, done)
	}
}

// fetchError is a fetch that has failed. It wraps the client's error, which may ask for another snapshot.
type fetchError struct{ fetch *fetch }

func (e fetchError) Error() string { return e.fetch.failure.GetMessage() }
func (e fetchError) Unwrap() error { return e.fetch.err }

// fetchAt reads the keys that the batch does not have yet, and waits for them.
func (b *batchRun) fetchAt(at *snapshot.Snapshot) error {
	s, missing := b.group.server, b.missingKeys()
	if len(missing) == 0 {
		return nil
	}
	if !at.IsView && slices.ContainsFunc(missing, keyname.IsHidden) {
		return snapshot.ErrChanged // Without a view, a group would not notice that a page has changed.
	}
	byGroup := make(map[raft.GroupID][][]byte)
	for _, key := range missing {
		group := at.Map.Shards[s.shardOf(key)].Group
		byGroup[group] = append(byGroup[group], key)
	}
	f := &fetch{batch: b, send: b.sendAt(at), ended: make(chan struct{})}
	for _, keys := range byGroup {
		f.unsent = slices.AppendSeq(f.unsent, slices.Chunk(keys, fetchKeysMax))
	}
	f.start(fetchesAtOnce)
	if <-f.ended; f.failure != nil || f.lacksMemory {
		return fetchError{f}
	}
	return nil
}
