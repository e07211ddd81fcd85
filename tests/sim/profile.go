package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// profile describes the environment that a seed draws, such as a few faults of
// many kinds or many faults of a few kinds. Profiles make different seeds test
// different situations.
type profile struct {
	nodes    int
	replicas int
	groups   int
	shards   int
	clients  int
	// openCallsMax limits each client's operations in progress.
	openCallsMax int
	// keys is the number of keys of each kind.
	keys int
	// lanePercent is the percentage of operations that use their client's lane, which keeps them in order.
	lanePercent int

	// dropRate, repeatRate and lateRate say how many messages in a thousand are lost,
	// duplicated and delayed.
	dropRate, repeatRate, lateRate int
	delay, maxExtraDelay           time.Duration
	// damagedChunkRate says how many snapshot chunks in a thousand are corrupted.
	damagedChunkRate int

	// syncTimeMax is the longest duration of a log sync.
	syncTimeMax time.Duration
	// flushTimeMax is the longest duration of a flush of the state store.
	flushTimeMax time.Duration
	// flushAll makes a flush write all pending changes, instead of a random number of them.
	flushAll bool
	// smallLogs compacts logs early, so that followers need snapshots.
	smallLogs bool
	// eagerTrims flushes states and trims logs at every tick.
	eagerTrims bool
	// smallQueues makes each group accept little more than one command at a time.
	smallQueues bool
	// concurrencyMax limits the campaigns per worker and the snapshots per node. 0
	// selects the default.
	concurrencyMax int
	// smallSend limits messages to appendBytes, which is little more than one
	// entry.
	smallSend   bool
	appendBytes int

	// compareBytes is the size of one comparison step, and compareEvery is the mean
	// pause between comparisons.
	compareBytes int64
	compareEvery time.Duration

	// scanTime is the longest delay before the digest of a shard is computed, or a step of a move's comparison begins.
	scanTime time.Duration

	// drift is the largest error of a clock's rate, in thousandths.
	drift int
	// smallDrift rules out the largest errors.
	smallDrift bool

	// smallPages makes shards move item by item, and splits most commands into
	// several log entries.
	smallPages bool
	// sessionsMax is the number of sessions that a group remembers. 0 selects the
	// default. A Redis command on several groups needs two sessions at once.
	sessionsMax int
	// moveEvery is the mean interval between operator commands, or 0 for none.
	moveEvery time.Duration
	// replaceAfter is how long a node may be silent before it is replaced, or 0 for no
	// limit.
	replaceAfter time.Duration
	// leaderCrashPercent is the percentage of new leaders that crash soon after their
	// election.
	leaderCrashPercent int
	faultEvery         time.Duration
	// faults holds the relative weight of each kind of fault.
	faults   [faultKinds]int
	damage   damage
	opEvery  time.Duration
	duration time.Duration
	// nameCacheBytes is the memory of a node's cache of names, or 0 for the default.
	nameCacheBytes int
	// quiet is true if the run has only clock faults.
	quiet bool
}

// damage says what may happen to synced data. A run has only one kind, because
// several could affect a majority.
type damage uint8

const (
	damageNone damage = iota
	// damageCut truncates logs, one at a time.
	damageCut
	// damageWipe permanently destroys all data of a node.
	damageWipe
)

// maxClients is the largest number of clients in a run.
const maxClients = 4

func drawProfile(rng *rand.Rand) profile {
	pick := func(list ...int) int { return list[rng.IntN(len(list))] }
	ms := func(list ...int) time.Duration { return time.Duration(pick(list...)) * time.Millisecond }
	p := profile{
		nodes:            pick(3, 3, 3, 4, 5),
		groups:           pick(1, 2, 3),
		shards:           pick(4, 8),
		clients:          pick(2, 3, maxClients),
		openCallsMax:     pick(1, 2, 4),
		keys:             pick(1, 2, 3),
		lanePercent:      pick(20, 20, 90),
		dropRate:         pick(0, 0, 10, 100, 250),
		repeatRate:       pick(0, 20, 200),
		lateRate:         pick(0, 20, 200),
		delay:            ms(1, 3, 8, 30),
		maxExtraDelay:    ms(20, 100, 1000),
		damagedChunkRate: pick(0, 0, 50, 300),
		syncTimeMax:      ms(1, 3, 15, 60),
		flushTimeMax:     ms(5, 50, 300),
		flushAll:         rng.IntN(2) == 0,
		smallLogs:        rng.IntN(3) > 0,
		smallSend:        rng.IntN(2) == 0, appendBytes: 100,
		drift:              pick(0, 0, 10, 50),
		smallDrift:         rng.IntN(4) == 0,
		leaderCrashPercent: pick(0, 0, 0, 20, 60),
		concurrencyMax:     pick(0, 1),
		smallPages:         rng.IntN(2) == 0,
		sessionsMax:        pick(0, 0, 4, 8),
		moveEvery:          ms(0, 100, 400, 1500),
		replaceAfter:       ms(0, 0, 1500, 4000),
		faultEvery:         ms(60, 200, 600, 1500),
		damage:             damage(pick(0, 0, 1, 1, 2)),
		opEvery:            ms(2, 8, 25, 80),
		duration:           ms(3000, 5000, 8000),

		smallQueues: rng.IntN(4) == 0,
	}
	p.replicas = 3
	if p.nodes == 5 {
		p.replicas = pick(3, 5)
	}
	if !p.smallDrift && rng.IntN(4) == 0 {
		p.drift = 300
	}
	for i := range p.faults {
		p.faults[i] = pick(0, 1, 1, 3)
	}
	if rng.IntN(6) == 0 {
		p.shortLeaderships()
	}
	p.compareBytes = int64(pick(1<<10, 4<<10, 64<<10))
	p.compareEvery = ms(100, 300, 1000)
	p.scanTime = ms(1, 10, 100)
	return p
}

// shortLeaderships provokes the situation in figure 8 of the Raft paper. Leaders
// crash soon after their election and leave entries on only some disks, and each
// message carries a single entry.
func (p *profile) shortLeaderships() {
	p.leaderCrashPercent = 70
	p.smallSend = true
	p.appendBytes = 1
	p.dropRate = 0
	p.repeatRate = 0
	p.lateRate = 0
	p.damage = damageNone
	p.opEvery = 15 * time.Millisecond
	p.openCallsMax = 2
	p.syncTimeMax = 3 * time.Millisecond
	p.delay = 8 * time.Millisecond
	p.faultEvery = 600 * time.Millisecond
	p.duration = 3 * time.Second
	p.faults = [faultKinds]int{faultCrash: 1, faultIsolate: 1, faultHeal: 2, faultTransfer: 1}
}

// beQuiet disables all faults except the jumps of all clocks together, which clockProfile controls.
func (p *profile) beQuiet() {
	p.quiet = true
	p.dropRate = 0
	p.repeatRate = 0
	p.lateRate = 0
	p.damagedChunkRate = 0
	p.drift = 0
	p.leaderCrashPercent = 0
	p.delay = 2 * time.Millisecond
	p.syncTimeMax = 2 * time.Millisecond
	p.flushTimeMax = 50 * time.Millisecond
	p.smallSend = false
	p.smallQueues = false
	p.damage = damageNone
	p.replaceAfter = 0
	p.sessionsMax = 0
	p.moveEvery = 0
	p.faultEvery = 1000 * time.Hour
	p.opEvery = 8 * time.Millisecond
	p.duration = 8 * time.Second
}

// String returns the drawn values.
func (p profile) String() string {
	// The new type has no String method, which avoids endless recursion.
	type plain profile
	return fmt.Sprintf("%+v", plain(p))
}

func (p profile) multiraftLimits() multiraft.Limits {
	l := multiraft.Limits{CampaignsMax: p.concurrencyMax, SnapshotSendsMax: p.concurrencyMax, CompareBytes: p.compareBytes}
	if p.smallLogs {
		l.LogKeepBytes = 2 << 10
		l.FollowerKeepBytes = 1 << 10
	}
	if p.smallSend {
		l.AppendBytes = p.appendBytes
		l.EntryBytes = 200
		l.ApplyBatchBytes = 4 << 10
	}
	if p.smallQueues {
		l.GroupBytes = 400
		l.NodeBytes = 800
		l.ReadsMax = 3
	}
	return l
}

// shardLimits returns the limits for package shardkv. With one item per page, a
// small shard needs as many pages as a large one normally does. With a low
// session limit, a few clients are enough to reach it.
func (p profile) shardLimits() shardkv.Limits {
	l := shardkv.Limits{Sessions: p.sessionsMax, SessionYoung: 200 * time.Millisecond, SessionsOver: 300 * time.Millisecond}
	if p.smallPages {
		l.PageBytes = 1
		l.ComparedPages = 2
		l.PieceBytes = 64
	}
	if p.nameCacheBytes > 0 {
		l.NameCacheBytes = p.nameCacheBytes
		l.NameLoadBytes = 64
	}
	return l
}

// timing makes flushes and log trims frequent enough to happen within a run.
func (p profile) timing() multiraft.Timing {
	if p.eagerTrims {
		return multiraft.Timing{FlushAfter: tickEvery, TrimEvery: tickEvery}
	}
	return multiraft.Timing{FlushAfter: 400 * time.Millisecond, TrimEvery: 200 * time.Millisecond}
}

// drawIndex returns a random index, with the given weights.
func drawIndex(rng *rand.Rand, weights []int) int {
	total := 0
	for _, w := range weights {
		total += w
	}
	if total == 0 {
		return rng.IntN(len(weights))
	}
	remaining := rng.IntN(total)
	for i, w := range weights {
		remaining -= w
		if remaining < 0 {
			return i
		}
	}
	return len(weights) - 1
}
