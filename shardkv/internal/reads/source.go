package reads

import (
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Replica is what the reads of a group share. Its fields never change.
type Replica struct {
	Group       raft.GroupID
	Store       *statestore.Replica
	OpenView    func() (*statestore.View, error)
	Sharding    func() shardmap.Sharding
	Cache       Cache
	History     *machine.History
	Names       *machine.NameCache
	Interpreter *batches.Interpreter
	// ChecksNames makes each merged scan assert that Names lacks no name. That is slow.
	ChecksNames bool
}

// Cache is what a replica keeps in memory about its shards and locks.
type Cache interface {
	// RecordAt returns a shard's record as of an applied index, if known. isUnlocked is true if it had no locks then.
	RecordAt(applied raft.Index, shard shardmap.ShardID) (record machine.ShardRecord, isUnlocked, known bool)
	// AppendUnlocked appends the copies of sorted shards, up to the first that is not known to be served and without locks.
	AppendUnlocked(copies []machine.Copy, applied raft.Index, shards []uint32) []machine.Copy
	// LockOn is leader.Group.LockOn.
	LockOn(shard shardmap.ShardID, key []byte, applied raft.Index) *machine.Intent
	// MarksEndedAt returns an index after which no mark has ended that LockOn has forgotten.
	MarksEndedAt() raft.Index
	// LatestIncarnation belongs to no view, so it is good only for prefetching.
	LatestIncarnation(shardmap.ShardID) machine.Incarnation
}

func (r *Replica) prefetch(p *statestore.Prefetcher, shard shardmap.ShardID, key []byte) {
	var buf [512]byte // Few keys are longer.
	p.Add(machine.AppendValueKey(buf[:0], shard, r.Cache.LatestIncarnation(shard), key))
}

// Source answers reads from one snapshot of a group's store (a view), one at a time. All forms of reads reach their keys
// through it. It checks for obstacles: a shard that the group does not serve or has quarantined, and keys that a transaction
// has locked. It can be reused after Close.
type Source struct {
	replica *Replica
	view    *statestore.View
	applied raft.Index
	state   machine.GroupRecord
	clock   int64
	// isCut is true after TakeCut.
	isCut bool
	// err is set if the view cannot be read.
	err error

	attempt Attempt
	// earliestExpiry is when the first of the keys that the attempt has found expires, or 0 if none does.
	earliestExpiry int64
	// foundLocks has the locks that the attempt has found, by key. A value and its pages count as one key.
	foundLocks map[string]*machine.Intent
	// Load belongs to the last attempt.
	Load Load
}

// TakeView must be followed by Close. clock is the present by the group's clocks, in Unix milliseconds, or 0 if unknown.
func (s *Source) TakeView(r *Replica, clock int64) {
	view, err := r.OpenView()
	s.begin(r, view, err)
	s.clock = clock
}

func (s *Source) begin(r *Replica, view *statestore.View, err error) {
	s.replica, s.view, s.err = r, view, err
	if s.err != nil {
		return
	}
	var stateErr, indexErr error
	s.state, stateErr = machine.ReadGroup(s.view)
	s.applied, indexErr = s.view.Index()
	s.err = errors.Join(stateErr, indexErr)
}

// Close releases the view.
func (s *Source) Close() {
	if s.view != nil {
		s.view.Close()
	}
	*s = Source{Load: s.Load}
}

// Answer makes one attempt at a read.
func (s *Source) Answer(r Read, a Attempt) Outcome {
	s.attempt = a
	s.earliestExpiry = 0
	s.foundLocks = nil
	s.Load = Load{Shards: s.Load.Shards[:0]}
	if s.err != nil {
		return failed(s.err)
	}
	// A replica that lagged may have admitted the read before it learned that the group is closed.
	if refusal := s.state.Closed.RefuseRead(); refusal != nil {
		return answered(refusal)
	}
	if a.IsChecked {
		return s.answerChecked(r)
	}
	return s.answer(r)
}

func (s *Source) answer(r Read) Outcome {
	outcome := s.refuse(r.run(s))
	if outcome.Kind == Answered && s.attempt.ChecksClock && s.hasPassed(s.earliestExpiry) {
		return Outcome{Kind: Expired}
	}
	return outcome
}

func (s *Source) noteExpiry(expiry int64) {
	s.earliestExpiry = machine.EarlierExpiry(s.earliestExpiry, expiry)
}

// hasPassed reports whether the clock has reached an expiry. 0 means never.
func (s *Source) hasPassed(expiry int64) bool { return expiry != 0 && expiry <= s.clock }

// passing is a set of the kinds of locks that a read may pass. It then sees the key's old value.
type passing byte

const (
	noLocks passing = 0
	// newerLocks were taken after the read index. Their transactions were undecided when the read began, so the old value
	// was current during the read. That keeps a constantly locked key readable. It is enough only for one key, because
	// several values must all have been current at the same instant.
	newerLocks passing = 1
	// recentLocks are no older than the writes that a stale read may miss. That is enough only for one shard, because the
	// transaction may already have taken effect in another.
	recentLocks passing = 2
)

// openCopy is the copy of a shard in which a read may look at some keys.
type openCopy struct {
	machine.Copy
	// time is the group time at which the keys must be read.
	time int64
	// passedLock is set if one of the keys has a newer lock. time is then that of the lock, because the transaction may
	// have extended the key's life.
	passedLock *machine.Intent
}

// open returns the copy in which a read may look at the keys of a query, or the obstacle that prevents that.
func (s *Source) open(shard shardmap.ShardID, keys *machine.Query, passes passing) (c openCopy, obstacle Outcome) {
	var err error
	record, isUnlocked, known := s.replica.Cache.RecordAt(s.applied, shard)
	if !known {
		record, err = machine.ReadShard(s.view, shard)
	}
	c = openCopy{Copy: machine.Copy{Shard: shard, Incarnation: record.Incarnation}, time: s.state.Time}
	switch {
	case err != nil:
		return c, failed(err)
	case !s.state.Born || !(record.State.Serves() || (s.isCut && record.State == machine.ShardHandedOff)):
		return c, Outcome{Kind: notServed, shard: shard, peer: record.Peer}
	case record.Quarantined && len(keys.Compares)+len(keys.Ops)+len(keys.Otherwise) > 0:
		// A query without keys is a probe, which asks about the group.
		return c, answered(machine.RefuseQuarantined(shard))
	case isUnlocked || s.isCut:
		return c, Outcome{}
	}
	err = keys.EachLockedKey(s.view, c.Copy, func(key []byte) bool {
		a, lock := &s.attempt, s.lockOn(shard, key)
		switch {
		case a.MayRead != nil && !a.MayRead(key):
			// Stopping at a key that the user may not read would reveal it.
		case lock != nil && passes&newerLocks != 0 && lock.PrepareIndex > a.Index:
			c.passedLock = lock
			c.time = lock.Time
		case lock != nil && passes&recentLocks != 0 && a.StalenessMs > 0 && s.clock != 0 && lock.Time >= s.clock-a.StalenessMs:
		default:
			obstacle = Outcome{Kind: Locked, LockFound: leader.LockFound{Lock: lock}}
		}
		return obstacle.Kind == noObstacle
	})
	if err != nil {
		return c, failed(err)
	}
	return c, obstacle
}

// lockOn returns the lock of a key that is locked in the view, or nil if it is unknown. The cache forgets a lock that has
// ended, but a slow program may still come back to the key, or get to its pages.
func (s *Source) lockOn(shard shardmap.ShardID, key []byte) *machine.Intent {
	lock, owner := s.replica.Cache.LockOn(shard, key, s.applied), string(keyname.Owner(key))
	// An older mark may have ended since the view was taken. The view then lacks its write.
	if lock == nil || (lock.IsShared && s.replica.Cache.MarksEndedAt() > s.applied) {
		return s.foundLocks[owner]
	}
	if s.foundLocks == nil {
		s.foundLocks = make(map[string]*machine.Intent)
	}
	s.foundLocks[owner] = lock
	return lock
}

// hasIntentToWrite reports whether a transaction that would write a key holds its lock. Its home may have acknowledged
// it already. A transaction that only compares the key does not count, or clients that WATCH the same key would abort
// each other.
func (s *Source) hasIntentToWrite(shard shardmap.ShardID, key []byte) bool {
	intent := s.replica.Cache.LockOn(shard, key, s.attempt.Index)
	selection := machine.Selection{Key: key}
	return intent != nil && slices.ContainsFunc(intent.Parts, func(p machine.TxnPart) bool {
		return selection.IsWrittenBy(p.Ops) || selection.IsWrittenBy(p.Otherwise)
	})
}

// openFurther returns a first copy, followed by those of sorted shards, up to the first one with an obstacle.
func (s *Source) openFurther(first machine.Copy, shards []uint32, keys *machine.Query) ([]machine.Copy, error) {
	copies := append(make([]machine.Copy, 0, 1+len(shards)), first)
	for len(copies) <= len(shards) {
		copies = s.replica.Cache.AppendUnlocked(copies, s.applied, shards[len(copies)-1:])
		if len(copies) > len(shards) {
			break
		}
		c, o := s.open(shardmap.ShardID(shards[len(copies)-1]), keys, noLocks)
		if o.Kind != noObstacle {
			return copies, o.Err
		}
		copies = append(copies, c.Copy)
	}
	return copies, nil
}

// refuse turns the obstacle notServed into a refusal. It returns any other outcome as it is.
func (s *Source) refuse(o Outcome) Outcome {
	switch {
	case o.Kind != notServed:
		return o
	case !s.state.Born:
		return answered(machine.Refuse(machine.CodeUnavailable, "the group does not know its shards yet"))
	}
	return answered(machine.NotServed(s.replica.Group, o.shard, machine.ShardRecord{Peer: o.peer}))
}

// listShards responds with the shards that the group has in the view.
func (s *Source) listShards() Outcome {
	if !s.state.Born {
		return Outcome{Kind: notServed}
	}
	shards := new(flotillav1.CutShards)
	err := machine.EachShard(s.view, func(shard shardmap.ShardID, record machine.ShardRecord) {
		move := func() *flotillav1.CutShards_Move {
			return &flotillav1.CutShards_Move{Shard: uint32(shard), Id: uint64(record.Migration), Peer: uint64(record.Peer)}
		}
		switch {
		case record.State.Serves():
			shards.Served = append(shards.Served, uint32(shard))
		case record.State == machine.ShardHandedOff:
			shards.HandedOff = append(shards.HandedOff, move())
		case record.State == machine.ShardImporting:
			shards.Importing = append(shards.Importing, move())
		}
	})
	if err != nil {
		return failed(err)
	}
	return respond(&flotillav1.Response{CutShards: shards})
}
