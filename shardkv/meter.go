package shardkv

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/cost"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
	"github.com/flotilla-kv/flotilla/shardkv/internal/sampling"
)

// Times and limits of load measurement.
const (
	// meterTimeConstant is the time constant of the averages.
	meterTimeConstant = 10 * time.Second
	// meterStep is the minimum time between two updates of the averages.
	meterStep = 500 * time.Millisecond
	// metersPerBlock is the number of shards whose pointers are allocated together.
	metersPerBlock = 256
	// loadsPerBlock is the number of a report's shards that are allocated together. One scan can put all shards into
	// the report, and each move asks for several reports.
	loadsPerBlock = 64
	// idleRate is the number of requests a second below which a group counts as idle. An average never decays to 0.
	idleRate = 0.05
	// hotLoadStart is the load (operations a second, plus a share for their bytes and time) at which a shard starts to
	// count requests by key.
	hotLoadStart = 100
	// hotLoadStop is the load below which a shard stops counting requests by key.
	hotLoadStop = 10
	// A shard tracks hotKeysKept keys, and reports up to hotKeysShown of them.
	hotKeysKept  = 16
	hotKeysShown = 5
	// hotKeyBytes is the length to which a tracked key is truncated.
	hotKeyBytes = 128
	// One in hotSample operations is sampled.
	hotSample = 8
)

// meter counts the operations that this node gets for the shards of a group. One request may
// have many, because clients combine waiting operations.
//
// Counting takes a few additions. Averages are computed when they are asked for. A shard
// without requests has no meter.
type meter struct {
	blocks atomic.Pointer[[]atomic.Pointer[meterBlock]]
	// scans is a counter by which the shards of scans take turns.
	scans atomic.Uint64

	mu  sync.Mutex // mu guards the fields below and the averages.
	all []*shardMeter
	// term is the term in which this node leads the group, or 0 if it is a follower.
	term raft.Term
	// since is when the averages were last reset; see restart.
	since time.Time
	// computedAt is when the averages were last computed.
	computedAt time.Time
}

type meterBlock [metersPerBlock]atomic.Pointer[shardMeter]

// measure is something that is counted for each shard.
type measure int

const (
	readOps      measure = iota
	localReadOps         // These are nearby reads, which any replica may answer. They are not included in readOps; see flotillav1.ShardLoad.
	writeOps
	sizeBytes
	timedMicros
	measureCount
)

// measureOf returns the measure under which the operations of a request are counted.
func measureOf(r *requests.Request) measure {
	switch {
	case r.MayChange():
		return writeOps
	case r.Nearby:
		return localReadOps
	}
	return readOps
}

// shardMeter has the counts of one shard since the node started, and their averages.
type shardMeter struct {
	shard  shardmap.ShardID
	counts [measureCount]atomic.Uint64
	// keys is nil while the shard's keys are not counted.
	keys atomic.Pointer[hotKeys]

	// meter.mu guards averages.
	averages [measureCount]average
}

// average is an exponentially smoothed rate. It starts at 0, so it is too low until it is divided by
// meter.totalWeight.
type average struct {
	// lastCount is the count at the last step.
	lastCount uint64
	sum       float64
}

// step updates the average with the current count, which was taken some seconds after the
// previous one.
func (a *average) step(count uint64, seconds, sampleWeight float64) {
	a.sum += sampleWeight * (float64(count-a.lastCount)/seconds - a.sum)
	a.lastCount = count
}

// decay returns the weight that an average keeps after the time d.
func decay(d time.Duration) float64 { return math.Exp(-float64(d) / float64(meterTimeConstant)) }

// totalWeight returns the total weight of all steps since the averages were reset. Dividing by it makes the averages
// correct from the first step on.
func (m *meter) totalWeight() float64 { return max(1-decay(m.computedAt.Sub(m.since)), 1e-9) }

// count counts a request and its size, and returns the number of its operations. The size of the response is counted by
// countRead.
func (m *meter) count(r *requests.Request, sharding shardmap.Sharding) (operations int) {
	shardCount := sharding.Shards
	switch kind := measureOf(r); {
	case r.Frame != nil:
		return m.countFrame(r, shardCount, kind)
	case r.Txn != nil:
		return m.countTxn(r.Txn, shardCount, kind)
	case r.Program != nil:
		// Each key that the program names counts as an operation.
		bytes := r.Bytes
		for _, key := range r.Program.Keys {
			m.add(sharding.Shard(key), shardCount, kind, []machine.Op{{Key: key}}, bytes)
			bytes = 0
		}
		return len(r.Program.Keys)
	case r.Spread != nil:
		for i, position := range r.Spread {
			m.add(position.Shard, shardCount, kind, r.Read.Ops[i:i+1], len(r.Read.Ops[i].Key))
		}
	case r.Write != nil:
		m.add(r.Shard, shardCount, kind, r.Write.Ops, r.Bytes)
		return len(r.Write.Ops)
	case r.FurtherShards != nil && r.FurtherShards.Merge != flotillav1.FurtherShards_MERGE_NEVER:
		// The request's own shard is always the lowest one, and would look hot. So the further shards take turns.
		shards := r.FurtherShards.Shards
		m.add(shardmap.ShardID(shards[scramble(m.scans.Add(1))%uint64(len(shards))]), shardCount, kind, r.Read.Ops, r.Bytes)
	default:
		m.add(r.Shard, shardCount, kind, r.Read.Ops, r.Bytes)
	}
	return len(r.Read.Ops)
}

// add counts operations in one shard.
func (m *meter) add(shard shardmap.ShardID, shardCount int, kind measure, ops []machine.Op, bytes int) {
	s := m.shard(shard, shardCount)
	if s == nil {
		return
	}
	n := max(len(ops), 1) // Outcome requests and compare-only transactions count as one operation.
	opsBefore := s.counts[kind].Add(uint64(n)) - uint64(n)
	s.counts[sizeBytes].Add(uint64(bytes))
	if k := s.keys.Load(); k != nil {
		for i := range ops {
			if scramble(opsBefore+uint64(i))%hotSample == 0 && len(ops[i].Key) > 0 {
				k.note(keyname.Owner(ops[i].Key)) // Users do not know the pages of a large collection.
			}
		}
	}
}

// countFrame counts the commands of a frame, each as an operation on its first key.
func (m *meter) countFrame(r *requests.Request, shardCount int, kind measure) (operations int) {
	var firstOp frame.Op
	var ops [1]machine.Op
	for i, c := range frame.Commands(r.Frame.Commands) {
		if r.Program == nil {
			firstOp.Cut(c.Body)
			ops[0].Key = firstOp.Key
		} else if keys := r.Program.Parts[i].Keys; len(keys) > 0 {
			ops[0].Key = keys[0]
		}
		m.add(shardmap.ShardID(c.Shard), shardCount, kind, ops[:], len(c.Body))
		operations++
	}
	return operations
}

// countTxn counts the parts of a transaction, each in its shard.
func (m *meter) countTxn(t *requests.TxnStep, shardCount int, kind measure) (operations int) {
	for _, p := range t.Parts() {
		size := 0
		for i := range p.Ops {
			size += len(p.Ops[i].Key) + len(p.Ops[i].Value)
		}
		m.add(p.Shard, shardCount, kind, p.Ops, size)
		operations += len(p.Ops)
	}
	for i := range t.Reads {
		if !t.Reads[i].IsCheck { // Its keys were counted when they were fetched.
			m.add(t.Reads[i].Shard, shardCount, kind, t.Reads[i].Query.Ops, 0)
		}
		operations += len(t.Reads[i].Query.Ops)
	}
	return operations
}

// countRead counts what a read has returned, and returns its size. Each key of a merged page also counts as an operation in
// its shard.
func (m *meter) countRead(load *reads.Load, shardCount int, isNearby bool) (bytes int) {
	kind := readOps
	if isNearby {
		kind = localReadOps
	}
	for _, l := range load.Shards {
		if load.IsMerged {
			m.add(l.Shard, shardCount, kind, nil /* ops */, l.Bytes)
		} else if s := m.shard(l.Shard, shardCount); s != nil {
			s.counts[sizeBytes].Add(uint64(l.Bytes))
		}
		bytes += l.Bytes
	}
	return bytes
}

// scramble hashes operation numbers, so that sampling is fair even if clients cycle through
// a few keys. It is the finalizer of SplitMix64.
func scramble(n uint64) uint64 {
	n = (n ^ n>>30) * 0xbf58476d1ce4e5b9
	n = (n ^ n>>27) * 0x94d049bb133111eb
	return n ^ n>>31
}

// shard returns a shard's meter, and creates it for the first request.
func (m *meter) shard(shard shardmap.ShardID, shardCount int) *shardMeter {
	blocks := m.blocks.Load()
	if blocks == nil {
		newBlocks := make([]atomic.Pointer[meterBlock], (shardCount+metersPerBlock-1)/metersPerBlock)
		if !m.blocks.CompareAndSwap(nil, &newBlocks) {
			return m.shard(shard, shardCount)
		}
		blocks = &newBlocks
	}
	if int(shard)/metersPerBlock >= len(*blocks) {
		return nil
	}
	blockSlot := &(*blocks)[shard/metersPerBlock]
	block := blockSlot.Load()
	if block == nil {
		blockSlot.CompareAndSwap(nil, new(meterBlock))
		block = blockSlot.Load()
	}
	slot := &block[shard%metersPerBlock]
	if s := slot.Load(); s != nil {
		return s
	}
	newMeter := &shardMeter{shard: shard}
	if !slot.CompareAndSwap(nil, newMeter) {
		return slot.Load()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.all = withMeter(m.all, newMeter)
	return newMeter
}

// withMeter inserts a meter. Meters are in ascending order of shards.
func withMeter(all []*shardMeter, s *shardMeter) []*shardMeter {
	i, _ := slices.BinarySearchFunc(all, s.shard, func(s *shardMeter, id shardmap.ShardID) int { return cmp.Compare(s.shard, id) })
	return slices.Insert(all, i, s)
}

// load returns the recent load while this node led the group in the given term. Term 0
// means as a follower. It returns nil if the load is not known yet.
func (m *meter) load(group raft.GroupID, term raft.Term, now time.Time, withHotKeys bool) *flotillav1.GroupLoad {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.term != term || m.computedAt.IsZero() || now.Before(m.computedAt) {
		m.restart(term, now)
		return nil
	}
	if elapsed := now.Sub(m.computedAt); elapsed >= meterStep {
		m.computedAt = now
		decayFactor, totalWeight := decay(elapsed), m.totalWeight()
		for _, s := range m.all {
			s.step(elapsed, decayFactor, totalWeight)
		}
	}
	groupLoad := &flotillav1.GroupLoad{Group: uint64(group), MeasuredMs: m.computedAt.Sub(m.since).Milliseconds()}
	totalWeight := m.totalWeight()
	var unused []flotillav1.ShardLoad
	for i, s := range m.all {
		reads, writes := s.reads()/totalWeight, s.averages[writeOps].sum/totalWeight
		timed := s.averages[timedMicros].sum / totalWeight
		groupLoad.RequestsPerS += reads
		if term != 0 { // A follower redirects its writes to the leader, which counts them.
			groupLoad.RequestsPerS += writes
		}
		if reads+writes+timed/cost.OperationMicros < 0.5 {
			continue
		}
		if len(unused) == 0 {
			unused = make([]flotillav1.ShardLoad, min(loadsPerBlock, len(m.all)-i))
		}
		shardLoad := &unused[0]
		unused = unused[1:]
		*shardLoad = flotillav1.ShardLoad{
			Shard: uint64(s.shard), ReadsPerS: rounded(reads), WritesPerS: rounded(writes), TimedUsPerS: rounded(timed),
			BytesPerS: rounded(s.averages[sizeBytes].sum / totalWeight), LocalReadsPerS: rounded(s.averages[localReadOps].sum / totalWeight),
		}
		if k := s.keys.Load(); withHotKeys && k != nil {
			shardLoad.HotKeys = k.hottest()
		}
		groupLoad.Shards = append(groupLoad.Shards, shardLoad)
	}
	if groupLoad.RequestsPerS < idleRate {
		groupLoad.RequestsPerS = 0
	}
	return groupLoad
}

func rounded(rate float64) uint64 { return uint64(math.Round(rate)) }

// restart resets the averages. It is called at the first measurement, when the clock has gone back, and when this node
// begins a new term as leader or becomes a follower.
func (m *meter) restart(term raft.Term, now time.Time) {
	m.term = term
	m.since = now
	m.computedAt = now
	for _, s := range m.all {
		for i := range s.counts {
			s.averages[i] = average{lastCount: s.counts[i].Load()}
		}
	}
}

func (s *shardMeter) reads() float64 { return s.averages[readOps].sum + s.averages[localReadOps].sum }

func (s *shardMeter) step(elapsed time.Duration, decayFactor, totalWeight float64) {
	for i := range s.counts {
		s.averages[i].step(s.counts[i].Load(), elapsed.Seconds(), 1-decayFactor)
	}
	load := (s.reads() + s.averages[writeOps].sum + s.averages[sizeBytes].sum/shardmap.LoadBytes) / totalWeight
	load += s.averages[timedMicros].sum / cost.OperationMicros / totalWeight
	switch k := s.keys.Load(); {
	case k == nil && load >= hotLoadStart:
		s.keys.Store(newHotKeys())
	case k != nil && load < hotLoadStop:
		s.keys.Store(nil)
	case k != nil:
		k.fade(decayFactor)
	}
}

// Load returns the recent load of a group while this node led it in the given term, or nil
// if that is not known yet. If withHotKeys is true, the result names the most requested keys.
func (s *Server) Load(id raft.GroupID, term raft.Term, withHotKeys bool) *flotillav1.GroupLoad {
	g := s.group(id)
	if g == nil {
		return nil
	}
	load := g.meter.load(id, term, s.now(), withHotKeys)
	for _, shardLoad := range load.GetShards() {
		for _, k := range shardLoad.HotKeys {
			g.describe(shardmap.ShardID(shardLoad.Shard), k)
		}
	}
	return load
}

// FollowerLoads returns the recent reads of the groups that this node does not lead, in any order.
func (s *Server) FollowerLoads(withHotKeys bool) (loads []*flotillav1.GroupLoad) {
	s.groups.Range(func(_, value any) bool {
		g := value.(*group)
		if g.meter.blocks.Load() == nil || g.leads() {
			return true
		}
		if load := s.Load(g.id, 0 /* term */, withHotKeys); len(load.GetShards()) > 0 || load.GetRequestsPerS() > 0 {
			for _, shardLoad := range load.Shards {
				shardLoad.WritesPerS = 0 // The writes were redirected to the leader, which counts them.
			}
			loads = append(loads, load)
		}
		return true
	})
	return loads
}

// hotKeys estimates which keys of a shard are requested most (Space-Saving, Metwally and others
// 2005). A new key replaces the rarest one and inherits its count. So no count is too low, and
// none is too high by more than the lowest count.
type hotKeys struct {
	mu      sync.Mutex // mu guards the fields below.
	tracked []hotKey
	total   float64
}

// hotKey is one key of hotKeys.
type hotKey struct {
	key   string
	count float64
	// overcount is the part of count that may belong to other keys.
	overcount float64
}

func newHotKeys() *hotKeys { return &hotKeys{tracked: make([]hotKey, 0, hotKeysKept)} }

func (h *hotKeys) note(key []byte) {
	key = key[:min(len(key), hotKeyBytes)]
	h.mu.Lock()
	defer h.mu.Unlock()
	h.total++
	rarest := 0
	for i := range h.tracked {
		k := &h.tracked[i]
		if k.key == string(key) {
			k.count++
			return
		}
		if k.count < h.tracked[rarest].count {
			rarest = i
		}
	}
	if len(h.tracked) < hotKeysKept {
		h.tracked = append(h.tracked, hotKey{key: string(key), count: 1})
		return
	}
	count := h.tracked[rarest].count
	h.tracked[rarest] = hotKey{key: string(key), count: count + 1, overcount: count}
}

// fade reduces the weight of old requests.
func (h *hotKeys) fade(factor float64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.total *= factor
	for i := range h.tracked {
		h.tracked[i].count *= factor
		h.tracked[i].overcount *= factor
	}
}

// hottest returns the keys that certainly have a share of at least hotShareMin, the hottest
// first.
func (h *hotKeys) hottest() []*flotillav1.HotKey {
	h.mu.Lock()
	defer h.mu.Unlock()
	keys := slices.Clone(h.tracked)
	slices.SortFunc(keys, func(a, b hotKey) int {
		return cmp.Or(cmp.Compare(b.count-b.overcount, a.count-a.overcount), cmp.Compare(a.key, b.key))
	})
	var all []*flotillav1.HotKey
	for _, k := range keys[:min(len(keys), hotKeysShown)] {
		if share := (k.count - k.overcount) / max(h.total, 1); share >= hotShareMin {
			all = append(all, &flotillav1.HotKey{Key: []byte(k.key), Share: min(share, 1)})
		}
	}
	return all
}

// hotShareMin is the smallest share that is reported.
const hotShareMin = 0.01

// describe adds the type and size of a hot key's value, as this replica has it. It reads no pages, because the key's
// main record stores the number of elements of a collection.
func (g *group) describe(shard shardmap.ShardID, k *flotillav1.HotKey) {
	shardState, _, _, known := g.machine.owned.current(shard)
	if !known || len(k.Key) == hotKeyBytes { // The key may be truncated.
		return
	}
	stored, exists, err := g.replica.Get(machine.AppendValueKey(nil, shard, shardState.incarnation, k.Key))
	if err != nil || !exists {
		return
	}
	if record, err := machine.DecodeRecord(stored); err == nil {
		value := sampling.Describe(k.Key, record)
		k.Type = value.Kind.String()
		k.Size = uint64(value.Length())
	}
}
